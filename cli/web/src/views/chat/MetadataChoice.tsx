import type { JSX } from "preact";
import { Refusal, withoutMetadata } from "../../lib/metadata/index.ts";
import { fileName } from "../../lib/text.ts";
import { useLoad } from "../../ui/hooks.tsx";

interface Props {
  files: File[];
  isOriginal: boolean;
  choose: (isOriginal: boolean) => void;
}

/** What happens to attached files unless the user chooses the originals. */
interface Outcomes {
  unchanged: File[];
  refused: [File, Refusal][];
}

/** Tries one file at a time, because a photo is read into memory. */
async function outcomesOf(files: File[]): Promise<Outcomes> {
  const outcomes: Outcomes = { unchanged: [], refused: [] };
  for (const file of files) {
    // A file that cannot be read fails with its own message when it is sent.
    const outcome = await withoutMetadata(file).catch((error: unknown) => error);
    if (outcome === file) outcomes.unchanged.push(file);
    else if (outcome instanceof Refusal) outcomes.refused.push([file, outcome]);
  }
  return outcomes;
}

/** Says which attached files keep their place and time, and offers to send the originals. */
export function MetadataChoice({ files, isOriginal, choose }: Props): JSX.Element | null {
  const { value } = useLoad(() => outcomesOf(files), [files]);
  if (!value) return null;
  const kept = isOriginal ? files : value.unchanged;
  return (
    <>
      {(isOriginal || value.unchanged.length < files.length) && (
        <label class="row rule">
          <input
            type="checkbox"
            checked={isOriginal}
            onChange={({ currentTarget }) => choose(currentTarget.checked)}
          />
          <small>Send originals, with their place and time</small>
        </label>
      )}
      {!isOriginal &&
        value.refused.map(([file, refusal]) => (
          <small class="rule" role="alert">
            <bdi>{fileName(file.name)}</bdi> will not be sent. {refusal.message}
          </small>
        ))}
      {kept[0] && (
        <small class="rule" role="alert">
          <bdi>{fileName(kept[0].name)}</bdi>
          {kept.length > 1
            ? ` and ${kept.length - 1} more will be sent unchanged, and can reveal where and when they were made.`
            : " will be sent unchanged, and can reveal where and when it was made."}
        </small>
      )}
    </>
  );
}
