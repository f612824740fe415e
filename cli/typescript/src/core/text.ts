const NAME_CHARS_MAX = 128;
const EXCERPT_CHARS = 160;
/** Unicode's default ignorable characters, except the three that Persian and emoji need. */
const INVISIBLE = /(?![\u200c\u200d\ufe0f])\p{Default_Ignorable_Code_Point}/gu;

/** With far fewer digits, an attacker could search for a similar id. */
export const shortId = (id: string) => id.slice(0, 20);

/** Shortens a name, and removes what could hide text, reorder it, or end a line. */
export function clean(name: string): string {
  const visible = name.slice(0, 16 * NAME_CHARS_MAX).replace(INVISIBLE, "");
  const chars = [...visible.replace(/[\p{Cc}\s\u2800]+/gu, " ").trim()];
  return chars.slice(0, NAME_CHARS_MAX).join("");
}

const fold = (text: string) => text.normalize("NFKD").replace(/\p{M}/gu, "").toLowerCase();

/** Cuts the part around the first match out of a text, and marks the words in it. */
export function excerpt(text: string, words: string): { text: string; match: boolean }[] {
  const chars = [...text.slice(0, 16 << 10)];
  const folded = chars.map(fold);
  const source = folded.flatMap((part, at) => Array<number>(part.length).fill(at));
  const haystack = folded.join("");
  const marked = new Set<number | undefined>();
  for (const typed of fold(words).split(/\s+/).filter(Boolean)) {
    const word = typed.replace(/^\p{P}+|\p{P}+$/gu, "") || typed;
    const isPrefix = /^[\d\p{sc=Latn}\p{sc=Grek}\p{sc=Cyrl}]/u.test(word);
    for (let at = -1; (at = haystack.indexOf(word, at + 1)) >= 0;) {
      if (isPrefix && /[\d\p{sc=Latn}\p{sc=Grek}\p{sc=Cyrl}]/u.test(haystack[at - 1] ?? ""))
        continue;
      for (const index of source.slice(at, at + word.length)) marked.add(index);
    }
  }
  const start = Math.max(0, chars.findIndex((_, at) => marked.has(at)) - EXCERPT_CHARS / 4);
  const spans = start > 0 ? [{ text: "…", match: false }] : [];
  chars.slice(start, start + EXCERPT_CHARS).forEach((char, offset) => {
    const last = spans.at(-1);
    // A combining mark stays with its letter.
    const match = folded[start + offset] ? marked.has(start + offset) : !!last?.match;
    if (last?.match === match) last.text += char;
    else spans.push({ text: char, match });
  });
  return start + EXCERPT_CHARS < chars.length ? [...spans, { text: "…", match: false }] : spans;
}
