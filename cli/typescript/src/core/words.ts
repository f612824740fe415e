// The rules by which a search compares words with texts. A home finds messages with the same ones
// (`engine/core/src/words.rs`), and both pass `docs/api/vectors/search.json`.

import { plainText } from "./content.ts";

/** Most characters that are normalised together. */
const CLUSTER_CHARS_MAX = 32;
const EXCERPT_CHARS_MAX = 120;
/** Characters of an excerpt before its first marked word. */
const LEAD_CHARS_MAX = 40;

/** Accents, Hebrew and Arabic vowel marks, the stroke that stretches a word, and invisible ones. */
const IGNORED =
  /[\u0300-\u036f\u0640\xad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufe00-\ufe0f\ufeff]|(?=\p{M})[\u0590-\u06ff]/gu;
/** A mark, or the vowel or final consonant of a Korean syllable. */
const JOINS_PREVIOUS = /^[\p{M}\u1161-\u1175\u11a8-\u11c2]/u;
/** A digit, or a Latin, Greek or Cyrillic letter. Other scripts match anywhere. */
const WORD_CHAR = /(?=[\p{Alpha}\p{N}])[\0-\u02af\u0370-\u052f\u1e00-\u1fff]/u;
/** Ligatures, and wide or mathematical letters, are ordinary parts of a word. */
const NO_SIGN =
  /[\0-\x7f\xb5\xc0-\u02af\u0370-\u052f\u1e00-\u1fff\ufb00-\ufb06\uff00-\uffef\u{1d400}-\u{1d7ff}]/u;
const OUTER_PUNCTUATION =
  /^["'`“”„«»‹›「」『』《》()[\]*.,:;!?¡¿。、،؛؟]+|["'`“”„«»‹›「」『』《》()[\]*.,:;!?¡¿。、،؛؟]+$/g;

/** The characters that writers and keyboards exchange, or type as two. */
const UNIFIED: Record<string, string> = {
  "\u2018": "'",
  "\u2019": "'",
  "\u02bb": "'",
  "\u02bc": "'",
  ł: "l",
  ø: "o",
  đ: "d",
  ð: "d",
  ħ: "h",
  ŧ: "t",
  æ: "ae",
  œ: "oe",
  þ: "th",
  "\u05f0": "\u05d5\u05d5",
  "\u05f1": "\u05d5\u05d9",
  "\u05f2": "\u05d9\u05d9",
  "\u0671": "\u0627",
  "\u0629": "\u0647",
  "\u0649": "\u064a",
  "\u06cc": "\u064a",
  "\u06a9": "\u0643",
};

/** A letter with its marks. */
interface Cluster {
  source: string;
  folded: string;
  /** Whether it only decomposes into letters or digits, as №, ™, ² and ½ do. */
  isSign: boolean;
}

function foldCluster(source: string): string {
  // The breve makes other Cyrillic letters, such as the short i.
  const isCyrillic = /^[\u0400-\u052f]/.test(source);
  const kept = source
    .normalize("NFKD")
    .replace(IGNORED, (c) => (isCyrillic && c === "\u0306" ? c : ""));
  // Upper case unites the two forms of sigma, and the sharp s with "ss".
  return kept
    .toLowerCase()
    .toUpperCase()
    .replace(/./gsu, (c) => c.toLowerCase())
    .replace(/./gsu, (c) => UNIFIED[c] ?? c)
    .replace(/[\u0660-\u0669\u06f0-\u06f9]/g, (digit) => String(digit.charCodeAt(0) & 0xf))
    .normalize("NFC");
}

function joinsPrevious(char: string): boolean {
  const parts = char.normalize("NFKD");
  return JOINS_PREVIOUS.test(parts) || parts.search(IGNORED) === 0;
}

function clusterOf(source: string): Cluster {
  const first = String.fromCodePoint(source.codePointAt(0)!);
  const parts = first.normalize("NFKD");
  const isSign = !NO_SIGN.test(first) && parts !== first.normalize("NFD") && WORD_CHAR.test(parts);
  return { source, folded: foldCluster(source), isSign };
}

function cached<T>(compute: (text: string) => T): (text: string) => T {
  const known = new Map<string, T>();
  return (text) => known.get(text) ?? known.set(text, compute(text)).get(text)!;
}

function clustersOf(text: string): Cluster[] {
  // A text can have a million characters, but few different ones. So each is normalised once.
  const [joins, clusterOnce] = [cached(joinsPrevious), cached(clusterOf)];
  const clusters: Cluster[] = [];
  let [source, count] = ["", 0];
  for (const char of text) {
    const isJoined = count < CLUSTER_CHARS_MAX && joins(char);
    if (source && !isJoined) {
      clusters.push(clusterOnce(source));
      source = "";
      count = 0;
    }
    source += char;
    count++;
  }
  if (source) clusters.push(clusterOf(source));
  return clusters;
}

/**
 * Returns the parts that words are compared with: one for each cluster.
 *
 * A sign can be part of a word ("H₂O") or stand beside one ("№12345"). So a text with signs has a
 * second reading, with spaces around them.
 */
function readingsOf(clusters: Cluster[]): string[][] {
  const joined = clusters.map(({ folded }) => folded);
  if (!clusters.some(({ isSign }) => isSign)) return [joined];
  return [joined, clusters.map(({ folded, isSign }) => (isSign ? ` ${folded} ` : folded))];
}

/** Returns the text without the differences that a search ignores, in all its readings. */
export const normalize = (text: string) =>
  readingsOf(clustersOf(text))
    .map((parts) => parts.join(""))
    .join(" ");

function wordsOf(typed: string): string[] {
  // Chinese has no space after these.
  const clusters = clustersOf(typed.replace(/[，、。；：！？]/g, " "));
  const all =
    readingsOf(clusters)[0]!
      .join("")
      .match(/\P{White_Space}+/gu) ?? [];
  const bare = all.map((word) => word.replace(OUTER_PUNCTUATION, "")).filter(Boolean);
  // Without other words, the user looks for the punctuation itself, such as ":)".
  return bare.length > 0 ? bare : all;
}

/** Returns where a word begins in a reading. */
function positions(word: string, reading: string): number[] {
  const [found, isPrefix]: [number[], boolean] = [[], WORD_CHAR.test(word[0]!)];
  for (let from = 0, at; (at = reading.indexOf(word, from)) >= 0;) {
    const isInside = isPrefix && WORD_CHAR.test(reading[at - 1] ?? "");
    if (!isInside) found.push(at);
    from = at + (isInside ? 1 : word.length);
  }
  return found;
}

/** Returns a test of whether a text has all the typed words, by the rules of a search. */
export function matcher(typed: string): (text: string) => boolean {
  const words = wordsOf(typed);
  return (text) => {
    const normalized = normalize(text);
    return words.length > 0 && words.every((word) => positions(word, normalized).length > 0);
  };
}

/** Cuts the part around the first match out of a text, and marks the typed words in it. */
export function excerpt(text: string, typed: string): { text: string; match: boolean }[] {
  const [clusters, words] = [clustersOf(text), wordsOf(typed)];
  const marked = new Uint8Array(clusters.length);
  for (const parts of readingsOf(clusters)) {
    const reading = parts.join("");
    for (const word of words) {
      // Positions rise, so one pass over the clusters serves them all.
      let [index, offset] = [0, 0];
      for (const at of positions(word, reading)) {
        for (; offset < at + word.length; index++) {
          const { length } = parts[index]!;
          offset += length;
          if (length > 0 && offset > at) marked[index] = 1;
        }
      }
    }
  }
  // Each cluster has a character, so these clusters have the excerpt and one character more.
  const first = Math.max(0, marked.indexOf(1));
  const from = Math.max(0, first - LEAD_CHARS_MAX);
  const chars = clusters
    .slice(from, first + EXCERPT_CHARS_MAX + 1)
    .flatMap(({ source }, index) =>
      [...source].map((text) => ({ text, match: marked[from + index] === 1 })),
    );
  const start = Math.max(0, chars.findIndex(({ match }) => match) - LEAD_CHARS_MAX);
  const end = start + EXCERPT_CHARS_MAX;
  const ellipsis = (isCut: boolean) => (isCut ? [{ text: "…", match: false }] : []);
  const spans: typeof chars = [];
  for (const char of [
    ...ellipsis(from + start > 0),
    ...chars.slice(start, end),
    ...ellipsis(end < chars.length),
  ]) {
    const last = spans.at(-1);
    if (last?.match === char.match) last.text += char.text;
    else spans.push(char);
  }
  return spans;
}

const fieldsOf = (value: unknown) => (value ?? {}) as Record<string, unknown>;
const isString = (value: unknown) => typeof value === "string";
const isText = (value: unknown) => isString(value) || (Array.isArray(value) && value.length > 0);

/** Returns all that a search compares: the attached texts in brackets, and then the text. */
export function searchedText(content: Record<string, unknown>): string {
  const { file_name, performer, title, place_name, address } = content;
  const inner = [content.contact_information, content.poll, content.todo_list].flatMap((object) => {
    const { question, title, first_name, last_name, answers } = fieldsOf(object);
    const items = Array.isArray(answers) ? answers.map((item) => fieldsOf(item).text ?? item) : [];
    return [question ?? title, first_name, last_name, ...items].filter(isText).map(plainText);
  });
  const attached = [file_name, performer, title, place_name, address, ...inner].filter(isString);
  const body = plainText(content.text);
  return attached.length > 0 ? `[${attached.join(" | ")}] ${body}` : body;
}
