import {
  isUnannounced,
  type AnnounceOptions,
  type Intent,
  type Login,
  type RecoveryCodeOptions,
} from "@quorate/sdk";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { date, dateTime, list } from "../../lib/format.ts";
import { loadNotices, waiting } from "../../state/changes.ts";
import { deployment, me } from "../../state/session.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { Field, Form } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { RecoveryCode } from "./RecoveryCode.tsx";
import { WaitingList } from "./Waiting.tsx";

interface Task {
  title: string;
  text: string;
  fields?: ComponentChildren;
  /** What to log in with, for each login that the task needs. */
  logins?: string[];
  run: (options: RecoveryCodeOptions, field: (name: string) => string) => Promise<unknown>;
  /** Undefined if `run` shows its own. */
  result?: string;
}

/** Runs a change that needs a fresh login. The login happens in another tab, so that this page keeps its state. */
function FreshLoginDialog({
  task,
  stop,
  close,
}: {
  task: Task;
  stop: AbortController;
  close: () => void;
}) {
  const [step, setStep] = useState<ComponentChildren>(null);
  const own = useLoad(async () => {
    const [logins, providers] = await Promise.all([me().logins(), deployment().providers()]);
    return providers.filter(({ name }) => logins.some(({ provider }) => provider === name));
  }, []);

  async function run(field: (name: string) => string) {
    const logins = ["a login that your account has", ...(task.logins ?? [])];
    const options: RecoveryCodeOptions = {
      provider: field("provider") || undefined,
      signal: stop.signal,
      openLogin: (url) => setStep(<LoginLink key={url} url={url} which={logins.shift()} />),
      showRecoveryCode: (code) =>
        new Promise<void>((done) => setStep(<RecoveryCode code={code} replaces done={done} />)),
    };
    await task.run(options, field).finally(() => setStep(null));
    close();
    if (task.result) toast(task.result);
  }

  return (
    <Dialog title={task.title} onClose={() => (stop.abort(), close())}>
      <div class="stack" aria-live="polite">
        {step}
      </div>
      <div class="stack" hidden={!!step}>
        <p class="muted">{task.text}</p>
        <Form submit="Continue" action={run}>
          <ProviderField label="Confirm with" name="provider" providers={own.value} />
          {task.fields}
        </Form>
      </div>
    </Dialog>
  );
}

function ProviderField(props: {
  label: string;
  name: string;
  providers: { id: string; name: string }[] | undefined;
}) {
  return (
    <label class="field">
      {props.label}
      <select name={props.name}>
        {props.providers?.map(({ id, name }) => (
          <option key={id} value={id}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
}

function NewProviderField() {
  const providers = useLoad(() => deployment().providers(), []);
  return <ProviderField label="New login at" name="new" providers={providers.value} />;
}

function LoginLink({ url, which }: { url: string; which: string | undefined }) {
  return (
    <>
      <p>Open the login page, and use {which}. Then come back here.</p>
      <a class="button primary" href={url} target="_blank" rel="noopener noreferrer">
        Open the login page
      </a>
    </>
  );
}

/** Asks for a fresh login, and then runs the task. */
export function withFreshLogin(task: Task): void {
  openDialog((close) => (
    <FreshLoginDialog task={task} stop={new AbortController()} close={close} />
  ));
}

const ownWait = (intent: Intent) =>
  waiting.peek().find((wait) => wait.device === me().device && wait.isFor(intent));

/** Whether this device has announced the intent, and the wait is over. */
export const isAnnounced = (intent: Intent): boolean =>
  (ownWait(intent)?.readyMs ?? Infinity) <= Date.now();

/** Asks for the recovery code, and calls `withCode`. Without the code, it announces the intent. */
export function askForCode(
  title: string,
  intent: Intent,
  withCode: (options: AnnounceOptions) => Promise<unknown>,
): void {
  const wait = ownWait(intent);
  const hint = wait
    ? `You have announced this. Without the code, repeat it here after ${dateTime(wait.readyMs)}.`
    : "Leave it empty to wait. Your other devices are told, and can stop it.";
  withFreshLogin({
    title,
    text: "This cannot be undone, so a stolen device must not do it at once. Enter your recovery code, or wait 14 days.",
    fields: <Field label="Recovery code" name="code" hint={hint} verbatim required={!!wait} />,
    async run(options, field) {
      if (field("code")) return withCode({ ...options, recoveryCode: field("code") });
      await me().announce(intent, options);
      toast("Announced. Repeat it on this device in 14 days.");
      await loadNotices();
    },
  });
}

/** Runs an action of the user in a chat. If that needs an announcement, a dialog offers one. */
export async function withAnnouncement(chat: string, run: () => Promise<unknown>): Promise<void> {
  await run().catch((error: unknown) => {
    if (!isUnannounced(error)) throw error;
    askForCode("Allow this device to hand over or empty this chat", { chat }, (options) =>
      me().announce({ chat }, options).then(run),
    );
  });
}

export function Logins() {
  const logins = useLoad(() => me().logins(), []);
  const link = () =>
    withFreshLogin({
      title: "Link another login",
      text: "You log in twice: first with a login that your account has, and then with the new one.",
      fields: <NewProviderField />,
      logins: ["the new login"],
      run: (options, field) =>
        me()
          .linkLogin({ ...options, newProvider: field("new") })
          .then(logins.reload),
      result: "Linked the login",
    });
  function remove(login: Login) {
    const title = "Remove this login";
    const run = (options: AnnounceOptions) => me().removeLogin(login, options).then(logins.reload);
    if (!isAnnounced({ login })) return askForCode(title, { login }, run);
    const text = "It will no longer lead to your account. Your chats and devices stay.";
    withFreshLogin({ title, text, run, result: "Removed the login" });
  }
  const replaceCode = () =>
    withFreshLogin({
      title: "Replace the recovery code",
      text: "Do this if somebody may have seen your code. You need the present code and a login.",
      fields: <Field label="Present recovery code" name="code" verbatim required />,
      run: (options, field) => me().replaceRecoveryCode(field("code"), options),
      result: "Replaced the recovery code",
    });
  const announceCode = () =>
    withFreshLogin({
      title: "Replace a lost recovery code",
      text: "Without the present code, a new one takes 14 days, and all your devices are told. Come back here then to finish. The present code works until you do.",
      run: (options) => me().announceRecoveryCode(options).then(loadNotices),
      result: "Announced the new recovery code",
    });
  const finishCode = () =>
    withFreshLogin({
      title: "Use the new recovery code",
      text: "The code that you saved when you announced it replaces the old one.",
      run: (options) => me().finishRecoveryCode(options).then(loadNotices),
      result: "Replaced the recovery code",
    });
  const newCode = waiting.value.findLast(
    ({ kind, device }) => kind === "code" && device === me().device,
  );
  const settings = useLoad(() => me().recoverySettings(), []);
  const { authorities, codeOnly } = settings.value ?? {};
  const switchTitle = `${codeOnly ? "Allow" : "Forbid"} recovery without the code`;
  const switchRecovery = () =>
    withFreshLogin({
      title: switchTitle,
      text: codeOnly
        ? "Two identity authorities together can then add a device after several days, unless you stop them."
        : "Not even all identity authorities together can then get in. If you lose your devices and the code, your account is lost for good.",
      fields: <Field label="Recovery code" name="code" verbatim required />,
      run: (options, field) =>
        me().setCodeOnly(!codeOnly, field("code"), options).then(settings.reload),
      result: "Changed how your account can be recovered",
    });
  return (
    <section>
      <h3>Logins and recovery</h3>
      <Problem error={logins.error ?? settings.error} />
      {settings.value?.fromFork && (
        <p class="banner warning">
          Your account was changed in two places at once. The recovery settings below are the
          result, as the service reports it. This device cannot verify them.
        </p>
      )}
      <ul class="rows" aria-label="Logins">
        {logins.value?.map(({ id, provider, linkedMs }, _, all) => (
          <li key={id}>
            <Icon name="lock" />
            <div class="grow">
              <b>{provider}</b>
              <small>
                Login {id.slice(0, 8)}, linked on {date(linkedMs)}
              </small>
            </div>
            {all.length > 1 && (
              <button
                class="button quiet danger"
                aria-label={`Remove login ${id.slice(0, 8)}`}
                onClick={() => remove({ id, provider, linkedMs })}
              >
                Remove
              </button>
            )}
          </li>
        ))}
      </ul>
      {authorities && <small>Identity authorities of this account: {list(authorities)}</small>}
      <div class="buttons">
        <button class="button" onClick={link}>
          Link another login
        </button>
        <button class="button" onClick={replaceCode}>
          Replace recovery code
        </button>
        {settings.value && (
          <button class="button" onClick={switchRecovery}>
            {switchTitle}
          </button>
        )}
        {!newCode && (
          <button class="button" onClick={announceCode}>
            I lost my recovery code
          </button>
        )}
        {newCode && newCode.readyMs <= Date.now() && (
          <button class="button primary" onClick={finishCode}>
            Use the new recovery code
          </button>
        )}
      </div>
      <WaitingList all={waiting.value} reload={loadNotices} />
    </section>
  );
}
