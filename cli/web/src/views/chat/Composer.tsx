import type { Message } from "@quorate/sdk";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { size } from "../../lib/format.ts";
import { gist, readingOf } from "../../lib/reading.ts";
import { fileName } from "../../lib/text.ts";
import { apply } from "../../state/changes.ts";
import { draftOf, saveDrafts, setDraft } from "../../state/drafts.ts";
import type { History } from "../../state/history.ts";
import { send } from "../../state/outbox.ts";
import { Problem, useAction } from "../../ui/hooks.tsx";
import { Icon, IconButton } from "../../ui/Icon.tsx";
import { withAnnouncement } from "../account/Logins.tsx";
import { MetadataChoice } from "./MetadataChoice.tsx";
import { withDates } from "./OldDates.tsx";
import { AdminsCanRead } from "./Rules.tsx";
import { Who } from "./Names.tsx";

/** The message that the user answers or edits. */
export interface Reference {
  kind: "reply" | "edit";
  message: Message;
}

interface Props {
  chat: string;
  history: History;
  reference: Reference | undefined;
  refer: (reference: Reference | undefined) => void;
}

const hasKeyboard = () => matchMedia("(hover: hover)").matches || !navigator.maxTouchPoints;

export function Composer({ chat, history, reference, refer }: Props) {
  const input = useRef<HTMLTextAreaElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  const [files, setFiles] = useState<File[]>([]);
  const [isOriginal, setOriginal] = useState(false);
  const [edited, setEdited] = useState("");
  const saving = useAction();
  const editing = reference?.kind === "edit" ? reference.message : undefined;
  const text = editing ? edited : draftOf(chat);

  useLayoutEffect(() => {
    if (editing) setEdited(editing.text);
    if (reference || hasKeyboard()) input.current!.focus();
  }, [reference]);

  function attach(added: FileList | null | undefined) {
    const copied = [...(added ?? [])];
    if (!copied.length) return;
    setFiles((before) => [...before, ...copied]);
    // The choice was made for the earlier files.
    setOriginal(false);
    input.current!.focus();
  }
  useEffect(() => {
    const onDrop = (event: DragEvent) => attach(event.dataTransfer?.files);
    addEventListener("drop", onDrop);
    return () => removeEventListener("drop", onDrop);
  }, []);

  function submit() {
    const final = input.current!.value.trim();
    if (editing) {
      if (!final && !editing.files.length) return;
      void saving.run(() =>
        withDates(chat, history.dates.monthOf(editing.keyMs), (old) =>
          withAnnouncement(chat, async () => {
            if (final !== editing.text)
              apply({
                type: "message",
                chat,
                message: await editing.edit({ text: final }, { old }),
              });
            refer(undefined);
          }),
        ),
      );
    } else if (final || files.length) {
      send(chat, final, reference?.message.id, files, isOriginal);
      input.current!.value = "";
      setDraft(chat, "");
      saveDrafts(chat);
      setFiles([]);
      refer(undefined);
      history.show({});
    }
    input.current!.focus();
  }

  function onKeyDown(event: KeyboardEvent) {
    // Enter also confirms a word in an input method. Safari ends the composition first, and then sends code 229.
    if (event.isComposing || event.keyCode === 229) return;
    if (
      event.key === "Enter" &&
      !event.shiftKey &&
      (hasKeyboard() || event.ctrlKey || event.metaKey)
    )
      submit();
    else if (event.key === "Escape" && reference) refer(undefined);
    else if (event.key === "ArrowUp" && !text && !reference) {
      const message = history.page.peek()?.messages.findLast(({ mine }) => mine);
      if (message) refer({ kind: "edit", message });
    } else return;
    event.preventDefault();
  }

  return (
    <div class="composer">
      {reference && (
        <div class="row reference">
          <Icon name={reference.kind} />
          <p class="grow" id="reference">
            <b>
              {editing ? (
                "Edit message"
              ) : (
                <>
                  Reply to <Who account={reference.message.account} />
                  {readingOf(reference.message).imported && " (imported)"}
                </>
              )}
            </b>
            <small>
              <bdi>{gist(reference.message)}</bdi>
            </small>
          </p>
          <IconButton
            icon="close"
            label={`Cancel ${reference.kind}`}
            onClick={() => refer(undefined)}
          />
        </div>
      )}
      {editing && (
        <small class="rule">
          <AdminsCanRead chat={chat} what="the former text" />
        </small>
      )}
      {editing && <Problem error={saving.error} />}
      {files.length > 0 && !editing && (
        <ul class="staged" aria-label="Files to send">
          {files.map((file, index) => (
            <li>
              <Icon name="file" />
              <bdi>{fileName(file.name)}</bdi>
              <small>{size(file.size)}</small>
              <IconButton
                icon="close"
                label={`Remove ${fileName(file.name)}`}
                onClick={() => setFiles(files.toSpliced(index, 1))}
              />
            </li>
          ))}
        </ul>
      )}
      {files.length > 0 && !editing && (
        <MetadataChoice files={files} isOriginal={isOriginal} choose={setOriginal} />
      )}
      <div class="composer-row">
        <input
          ref={picker}
          type="file"
          multiple
          hidden
          onChange={({ currentTarget }) => {
            attach(currentTarget.files);
            currentTarget.value = "";
          }}
        />
        {!editing && (
          <IconButton icon="attach" label="Attach files" onClick={() => picker.current!.click()} />
        )}
        <div class="autosize" data-text={text.slice(0, 2_000)}>
          <textarea
            ref={input}
            // Without this, the browser saves the text to disk, to restore the tab.
            autocomplete="off"
            rows={1}
            dir="auto"
            aria-label="Message"
            aria-describedby={reference && "reference"}
            placeholder="Write a message"
            maxLength={65_536}
            value={text}
            onInput={({ currentTarget: { value } }) =>
              editing ? setEdited(value) : setDraft(chat, value)
            }
            onKeyDown={onKeyDown}
            onPaste={({ clipboardData }) =>
              clipboardData?.getData("text/plain") || attach(clipboardData?.files)
            }
          />
        </div>
        <IconButton
          icon={editing ? "check" : "send"}
          label={editing ? "Save" : "Send"}
          class="primary"
          onClick={submit}
        />
      </div>
    </div>
  );
}
