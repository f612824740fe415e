import { shortId, type Device } from "@quorate/sdk";
import { assured, dateTime, list } from "../../lib/format.ts";
import { loadNotices, notices } from "../../state/changes.ts";
import { describeDevice, deviceName, deviceNames, renameDevice } from "../../state/devices.ts";
import { me } from "../../state/session.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton, confirmAction, Field, Form } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { reviewRevoked } from "./Revoked.tsx";

const ADDED_BY: Record<Device["addedBy"], string> = {
  sign_up: "Signed up",
  approval: "Approved",
  recovery: "Recovered the account",
};

export function Devices() {
  const devices = useLoad(() => me().devices(), [notices.value, deviceNames.value], 5_000);
  function revoke(id: string, addedMs: number) {
    const text = `It was added on ${dateTime(addedMs)}. It loses access to your chats for ever, and its invite links end. It keeps what it has already shown. The listed devices that it approved stay. After a theft, it is safer to sign in anew with your recovery code.`;
    confirmAction(`Revoke device ${describeDevice(id)}?`, text, "Revoke", async () => {
      reviewRevoked(assured("Revoked", await me().revokeDevice(id)));
      loadNotices().catch(console.warn);
    });
  }
  return (
    <section>
      <h3>Devices</h3>
      <Problem error={devices.error} />
      <ul class="rows" aria-label="Devices">
        {devices.value
          ?.filter(({ mayVeto, keepsUnknown }) => mayVeto || keepsUnknown)
          .map(({ id, current, state, revokedAt, keepsUnknown, addedBy, approver, addedMs }) => (
            <li key={id}>
              <Icon name="device" />
              <div class="grow">
                <b>
                  <bdi>{deviceName(id) || "Device without a name"}</bdi>
                </b>{" "}
                {current && <span class="tag">This device</span>}
                {state === "expired" && <span class="tag">Expired</span>}
                {state === "disputed" && (
                  <span class="tag">No access: added during a conflict</span>
                )}
                <small>Device {shortId(id)}</small>
                <small>
                  {ADDED_BY[addedBy]} {approver && `by device ${describeDevice(approver)}`} on{" "}
                  {dateTime(addedMs)}
                </small>
                {revokedAt.length > 0 && (
                  <small>
                    {keepsUnknown
                      ? "It is revoked, but may have kept a device that is not listed. Revoke it again."
                      : state === "revoked"
                        ? "An identity authority has revoked it. It can still stop a recovery."
                        : `Only ${list(revokedAt)} of the custodians reported it as revoked.`}
                  </small>
                )}
              </div>
              {current ? (
                <button class="button quiet" aria-label="Rename this device" onClick={askForName}>
                  Rename
                </button>
              ) : (
                <button
                  class="button quiet danger"
                  aria-label={`Revoke device ${describeDevice(id)}`}
                  onClick={() => revoke(id, addedMs)}
                >
                  Revoke
                </button>
              )}
            </li>
          ))}
      </ul>
      <small>Each device chooses its own name, also a thief's. Check when it was added.</small>
      <div class="buttons">
        <button
          class="button"
          onClick={() => openDialog((close) => <AddDeviceDialog close={close} />)}
        >
          <Icon name="plus" /> Add a device
        </button>
        {devices.value?.some(({ revokedAt }) => revokedAt.length) && (
          <button class="button" onClick={() => reviewRevoked()}>
            Review revoked devices
          </button>
        )}
      </div>
    </section>
  );
}

function askForName(): void {
  openDialog((close) => (
    <Dialog title="Rename this device" onClose={close}>
      <Form submit="Save" action={(field) => renameDevice(field("name") || undefined).then(close)}>
        <Field
          label="Device name"
          name="name"
          defaultValue={deviceName(me().device)}
          hint="It is stored encrypted, like your drafts."
          maxLength={64}
          autofocus
        />
      </Form>
    </Dialog>
  ));
}

function AddDeviceDialog({ close }: { close: () => void }) {
  // Each look gives a dishonest relay one guess at the code, so only the user starts one.
  const requests = useLoad((signal) => me().deviceRequests({ signal }), []);
  return (
    <Dialog title="Add a device" onClose={close}>
      <p class="muted">
        Open <b>{location.host}</b> on the new device, log in, and choose{" "}
        <b>Approve on another device</b>. Approve it only if it is in front of you and shows the
        same code: it can then read all your chats.
      </p>
      <Problem error={requests.error} />
      <div class="stack" aria-live="polite">
        {!requests.value && !requests.error && <p class="waiting">Looking for the new device…</p>}
        {requests.value?.length === 0 && <p class="note">No device is waiting.</p>}
        {requests.value?.map((request) => (
          <div key={request.code} class="stack">
            <p>Device {describeDevice(request.device, request.label)} asks for approval.</p>
            <p class="code large" data-testid="pairing-code">
              {request.code}
            </p>
            <div class="buttons">
              <ActionButton
                class="primary"
                action={() => request.approve().then(close).then(approved)}
              >
                Approve
              </ActionButton>
              <ActionButton action={() => request.reject().then(close)}>Reject</ActionButton>
            </div>
          </div>
        ))}
      </div>
      {(requests.value?.length === 0 || !!requests.error) && (
        <button class="button" onClick={requests.reload}>
          Look again
        </button>
      )}
    </Dialog>
  );
}

const approved = () => toast("Approved the new device");

/** Asks before it approves the device of a QR code, because anybody can send such a link. */
export function ApproveLinkDialog({ link, close }: { link: string; close: () => void }) {
  return (
    <Dialog title="Approve a new device?" onClose={close}>
      <p>The device can then read all your chats, and write in your name.</p>
      <p class="note warning">
        Approve it only if you have just scanned the QR code on your own device. If somebody sent
        you this link or code, they have your login and are trying to get into your account.
      </p>
      <div class="buttons">
        <ActionButton action={() => me().approveDevice(link).then(close).then(approved)}>
          Approve
        </ActionButton>
        <button class="button" onClick={close}>
          Cancel
        </button>
      </div>
    </Dialog>
  );
}
