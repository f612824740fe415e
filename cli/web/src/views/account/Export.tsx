import type { ExportResult } from "@quorate/sdk";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { saveStream } from "../../lib/files.ts";
import { count, size, time } from "../../lib/format.ts";
import { regionsOf } from "../../lib/regions.ts";
import { me } from "../../state/session.ts";
import { ActionButton } from "../../ui/forms.tsx";

export function Export() {
  const [progress, setProgress] = useState<string>();
  const [result, setResult] = useState<ExportResult>();
  const stop = useMemo(() => new AbortController(), []);
  useEffect(() => () => stop.abort(), []);
  // The user must not miss that an export is incomplete.
  const status = useRef<HTMLDivElement>(null);
  useEffect(() => void (result && status.current!.scrollIntoView({ block: "nearest" })), [result]);

  async function download() {
    setResult(undefined);
    let written: Promise<ExportResult> | undefined;
    const open = async () => {
      const { readable, writable } = new TransformStream<Uint8Array, Uint8Array>();
      setProgress("Listing your chats…");
      written = me().export(writable, {
        signal: stop.signal,
        onProgress: ({ chatsDone, chats, bytes, waitsUntilMs }) =>
          setProgress(
            `${chatsDone} of ${count(chats, "chat")}, ${size(bytes)}. Keep this dialog open.` +
              (waitsUntilMs ? ` Custodians allow more keys at ${time(waitsUntilMs)}.` : ""),
          ),
      });
      written.catch(() => {});
      return readable;
    };
    try {
      await saveStream("quorate-export.zip", Infinity, open);
    } finally {
      // The export's own error says more than that of a broken stream.
      setResult(await Promise.resolve(written).finally(() => setProgress(undefined)));
    }
  }

  return (
    <section>
      <h3>Your data</h3>
      <p class="muted">Get all your chats and their files as one archive. It is not encrypted.</p>
      <ActionButton action={download}>Export all chats</ActionButton>
      <div ref={status} role="status">
        {progress && <p class="waiting">{progress}</p>}
        {result?.complete && <p class="note">Exported {count(result.chats, "chat")}.</p>}
        {result?.complete === false && (
          <p class="note warning">
            <span>
              <b>The export is incomplete.</b> It has {count(result.chats, "chat")}.
              {result.missingHomes.length > 0 &&
                ` It lacks chats of ${regionsOf(result.missingHomes)}, which did not answer.`}
              {result.skipped.length > 0 &&
                ` The file export.json lists ${count(result.skipped.length, "part")} that could not be read.`}{" "}
              Export again later.
            </span>
          </p>
        )}
      </div>
    </section>
  );
}
