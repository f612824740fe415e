import { parseExactly } from "../core/json.ts";
import { malformed, record } from "../core/shape.ts";
import { onAbort } from "../core/tasks.ts";

/** One slice can have all rows of an inbox. */
const EVENT_CHARS_MAX = 16 << 20;
export const HEARTBEAT_MS = 5_000;

/** Yields the JSON of server-sent events. It ends if the signal aborts or the heartbeats stop. */
export async function* readEvents(
  body: ReadableStream<Uint8Array>,
  signal: AbortSignal,
): AsyncGenerator<Record<string, unknown>> {
  const [reader, decoder] = [body.getReader(), new TextDecoder()];
  const cancel = () => void reader.cancel().catch(() => {});
  const unlink = onAbort(signal, cancel);
  let [rest, data] = ["", ""];
  try {
    for (;;) {
      const silence = setTimeout(cancel, 3 * HEARTBEAT_MS);
      const part = await reader.read().then(
        ({ value }) => value,
        () => undefined,
      );
      clearTimeout(silence);
      if (!part) return;
      const lines = decoder.decode(part, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines) {
        if (signal.aborted) return;
        if (line.startsWith("data:")) data += line.slice(5);
        else if (data && !line.trim()) {
          yield parseExactly(data, record, "event");
          data = "";
        }
      }
      if (rest.length + data.length > EVENT_CHARS_MAX) throw malformed("an event does not end");
    }
  } finally {
    unlink();
    cancel();
  }
}
