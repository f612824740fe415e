// Ids of accounts, chats and devices are 64 hex characters. Fields that end in `Ms` are Unix
// milliseconds. Titles, names and texts come from other people: never treat them as markup.

import type { QuorateError } from "./errors.ts";

/** Lets the caller stop a call. A write that is stopped may still take effect. */
export interface Abortable {
  signal?: AbortSignal | undefined;
}

/** The time from `fromMs` until just before `toMs`. */
export interface Dates {
  fromMs: number;
  toMs: number;
}

/** Options of a call that needs keys. Without `old`, it opens only those of the last 30 days. */
export interface KeyOptions extends Abortable {
  /**
   * Also opens the chat's messages of these dates to the home, and the week on either side.
   *
   * Pass only dates that the user has seen and chosen. A hostile home invents those in its replies.
   */
  old?: Dates | undefined;
}

/** A home, as the trust file describes it. Its jurisdiction is the region of its chats. */
export type HomeInfo = Custodian;

/** A home whose part of a result is missing, because it is down or its answer was refused. */
export interface MissingHome {
  home: string;
  error: QuorateError;
}

/**
 * Part of the result of each call that asks all homes. Such a call fails only if none answers.
 *
 * The first call waits about 3 s for a home that hangs, and later ones skip it until it answers.
 * A home that is only slow gets 10 s for its inbox, and 20 s for each step after another home has
 * answered. Then it is missing, with the code `home_slow`.
 */
export interface FromHomes {
  /** Tell the user of these. */
  missingHomes: MissingHome[];
}

/** How far a change has come, by the custodians' verified signatures. */
export interface Outcome {
  /** `in_force`: the missing custodians can open no key. `confirmed`: not even with one signer. */
  assurance: "in_force" | "confirmed";
  signed: string[];
  /** Unless it is `confirmed`, tell the user of these. */
  missing: string[];
}

export type ChatKind = "own" | "dialogue" | "group" | "channel";
export type Role = "creator" | "admin" | "member" | "subscriber";

/** A message's JSON, with the fields of `docs/content.md`. Unknown fields are kept. */
export type Content = Record<string, unknown>;

/** An account, with the names that this device knows for it. */
export interface Person {
  account: string;
  /** Without `@`. It is only the authority's word. */
  username: string | undefined;
  /** Chosen by that person, and not unique. */
  displayName: string | undefined;
  /** The user's own name for this contact. */
  contactName: string | undefined;
  /** The best name to show. Never empty: the last choice is the start of the id. */
  label: string;
  /** Set if `username` belonged to this other account before. Warn the user. */
  formerAccount: string | undefined;
}

/** The state of a chat in the inbox. It has no content, and needs no key. */
export interface ChatState {
  id: string;
  /** The home that stores the chat, from the chat's genesis. */
  home: string;
  kind: ChatKind;
  /** The chat needs a later version, and may have another kind. Its calls fail with `update_needed`. */
  needsUpdate: boolean;
  /** An import made the chat. */
  imported: boolean;
  role: Role;
  /** The other account of a dialogue, checked against the chat's genesis. */
  partner: string | undefined;
  partnerLeft: boolean;
  /** Somebody added the account, and it has not accepted yet. */
  request: boolean;
  banned: boolean;
  /** The reason, if the operator has taken the chat down. */
  takedown: string | undefined;
  /** The messages after the mark that still exist, and 1 each for another account's `pendingDeletion` and for `deletionCancelledBy`. */
  unread: number;
  /** The account has read up to this id. */
  mark: number;
  /** The partner of a dialogue has read up to this id. */
  partnerMark: number;
  /** The first and the last id that the account can read; 0 if there is none. */
  first: number;
  last: number;
  lastMs: number;
  /** The timer: seconds after which new messages and files are deleted. Show it before the user writes. */
  timerS: number | undefined;
  /** The home says that anybody can join, and read earlier messages. Show it before the user writes. */
  public: boolean;
  /** Admins can read a text for 48 hours after its author has deleted or edited it. Show it before the user writes. */
  keepsRemoved: boolean;
  /** Set while a `clear` or `delete` of the chat can be cancelled. `pendingDeletions` has its id. */
  pendingDeletion:
    { account: string; mine: boolean; scope: "clear" | "chat"; untilMs: number } | undefined;
  /** Who else cancelled this account's `clear` or `delete`. It ends after three days, or when the account writes or reads a later message. */
  deletionCancelledBy: string | undefined;
  /**
   * The key of hidden content waits for a member's signature.
   *
   * In an accepted chat, the SDK signs for the last 30 days by itself. If this stays, offer `retryDeletions`.
   */
  unfinishedDeletion: boolean;
  /** Changes with each statement of the chat. Call `statements` again then. */
  chainTip: string;
}

/** A chat of the inbox with its title. */
export interface InboxEntry extends ChatState {
  /** The partner's label in a dialogue. The start of the id if `error` is set. */
  title: string;
  /** The last message, if `previews` was set and its key is at most 30 days old. */
  preview: Message | undefined;
  /** Why title or preview could not be read, for example a missing quorum. */
  error: QuorateError | undefined;
}

export interface ChatsOptions extends Abortable {
  /** Ask only this home. */
  home?: string;
}

export interface InboxOptions extends ChatsOptions {
  /** 50 by default. Each title can need a key, so ask only for the rows on the screen. */
  limit?: number;
  /** Skip this many of the latest chats. */
  offset?: number;
  /** Only requests if true, only accepted chats if false, and both by default. */
  requests?: boolean;
  /** Also read each chat's last message. */
  previews?: boolean;
}

/** The content of a new message. Further fields are stored unchanged. */
export interface NewMessage extends Content {
  text?: string;
  /** The id of a message in the same chat. */
  replyTo?: number | undefined;
}

/** A file to send. A browser's `File` fits; in Node use `openFile`. */
export type FileSource = Blob & { readonly name?: string };

export interface SendOptions extends Abortable {
  /**
   * Each file becomes one message. The first one has the text, and `send` returns it.
   *
   * Nobody else sees a file until its message is stored. It then has that message's timer.
   */
  files?: Iterable<FileSource> | undefined;
  /**
   * From `newKey()`. With the same key, a repeated call resumes its uploads and sends once.
   *
   * If a call with files fails and you will not repeat it, pass its key to `abandonSend`.
   */
  key?: string;
  onProgress?: (sentBytes: number, totalBytes: number) => void;
}

/** A file of a message. Name, type and size are the sender's claims. */
export interface Attachment {
  /** 32 hex characters. */
  readonly id: string;
  readonly name: string;
  readonly mediaType: string;
  readonly size: number | undefined;
  /** Whether the sender sent it as a photo. */
  readonly photo: boolean;
  /** Streams the bytes from `offset`, and continues at another node if one fails. */
  stream(options?: KeyOptions & { offset?: number }): ReadableStream<Uint8Array>;
  /**
   * Reads at most `maxBytes` (64 MiB by default) into a `Blob`.
   *
   * Its type is `application/octet-stream` unless the bytes begin like a PNG, JPEG, GIF or WebP
   * image, so that an object URL cannot run a script in the page's origin.
   */
  blob(options?: KeyOptions & { maxBytes?: number }): Promise<Blob>;
}

/** One revision of a message. */
export interface Message {
  readonly chat: string;
  readonly id: number;
  /** 0 until it is edited. */
  readonly revision: number;
  /** The account that wrote it. Show this as the sender. */
  readonly account: string;
  readonly mine: boolean;
  readonly sentMs: number;
  readonly editedMs: number | undefined;
  /** The date of its key, by the home's word. Undefined in the result of a write. */
  readonly keyMs: number | undefined;
  /** Plain text; empty if there is none. `readContent` returns all that a person sees. */
  readonly text: string;
  readonly replyTo: number | undefined;
  readonly files: readonly Attachment[];
  /**
   * As stored. A number beyond 2^53, which JavaScript would round, is a `JSON.rawJSON` object: its
   * field `rawJSON` has the digits, and `JSON.stringify` writes it as that number.
   */
  readonly content: Content;
  /** Returns a deep copy of `content`. */
  json(): Content;
  /**
   * Sets these top-level fields, and keeps the others. Otherwise it is like `replace`.
   *
   * A new `text` also replaces the formatting in `text_entities`, and removes a forward's origin.
   */
  edit(fields: NewMessage, options?: KeyOptions): Promise<Message>;
  /**
   * Stores exactly this content. Deletes the former one, and the files that only it named.
   *
   * Fails with `conflict` if the message has changed.
   */
  replace(content: Content, options?: KeyOptions): Promise<Message>;
  /** Deletes the message, and the files that its sender uploaded for it. */
  delete(options?: DeleteOptions): Promise<Deletion>;
}

/** Selects a page. Without `before`, `after` and `around`, it has the newest messages. */
export interface HistoryOptions extends KeyOptions {
  before?: number;
  after?: number;
  around?: number;
  /** 1 to 256; 50 by default. */
  limit?: number;
}

export interface HistoryPage {
  /** In order of id. Deleted messages leave gaps. */
  messages: Message[];
  /** Pass as `before` to get older messages. Undefined at the beginning. */
  older: number | undefined;
  /** Pass as `after` to get newer messages. Undefined at the end. */
  newer: number | undefined;
  /** Set instead of `older` if the next message has a key of `dateMs`, outside the call's dates. */
  olderGap?: { before: number; dateMs: number } | undefined;
  /** Likewise instead of `newer`. `nextOpen` is the first id after the gap. */
  newerGap?: { after: number; dateMs: number; nextOpen: number | undefined } | undefined;
  /** The messages of this page that were edited outside the call's dates. */
  closed: { id: number; dateMs: number }[];
}

/** How far a deletion has come. `docs/deletion.md` defines the levels. */
export type DeletionLevel = "pending" | "cancelled" | "hidden" | "unreadable" | "purged";

/** What a deletion removes: chosen messages and files, all of them, or the whole chat. */
export type DeletionScope = "messages" | "clear" | "chat";

export interface DeletionWaitOptions extends Abortable {
  /** Return when the custodians' signatures prove this level, or when somebody may still read it. */
  wait?: "hidden" | "unreadable" | "purged";
  /** Fail with the code `deletion_timeout` after this time; 120,000 by default. */
  timeoutMs?: number;
  /** Called once the content is hidden, and whenever a signature arrives or the level changes. */
  onProgress?: (deletion: Deletion) => void;
}

export interface DeleteOptions extends DeletionWaitOptions, KeyOptions {
  /** Hide an own message for everybody, without any key. It becomes an `unfinishedDeletion`. */
  hideOnly?: boolean;
  /**
   * Remove it only from this account's view.
   *
   * In a dialogue, neither person learns what the other has removed: the result always has
   * `keptByOthers`, although the message is destroyed with its files once both have removed it.
   */
  forMe?: boolean;
  /** Leave the message's files in the chat, without a message. They keep their timer. */
  keepFiles?: boolean;
}

/**
 * A deletion. The levels `unreadable` and `purged` are verified on this device.
 * That they cover a message's annotations, such as reactions, is the home's word.
 * That no shares are left from before a move to other custodians is the home's word.
 * So are the other levels: `cancelled` does not prove that the keys still exist.
 */
export interface Deletion {
  readonly id: string;
  readonly chat: string;
  readonly scope: DeletionScope;
  readonly level: DeletionLevel;
  /** Every custodian that has a share, and what its verified signatures say. */
  readonly custodians: readonly (Custodian & {
    state: "waiting" | "destroyed" | "purged";
    /** Time and hex signature of its latest attestation. */
    signedMs: number | undefined;
    signature: string | undefined;
  })[];
  /** What the next level waits for, in the home's words. */
  readonly waitsFor: readonly string[];
  /** After `forMe`: another member may still see the message. */
  readonly keptByOthers: boolean;
  /** In a chat with `keepsRemoved`, admins can read the text until then, so the level stays `hidden`. */
  readonly adminsUntilMs: number | undefined;
  readonly pendingUntilMs: number | undefined;
  /** For a proven `clear`: it covers every key of messages and files from before this time. */
  readonly clearedBeforeMs: number | undefined;
  /** What this device has signed: ids and dates, no content. Store it for `Session.deletion`. */
  readonly statement: string;
  /** JSON text for `quorate deletion verify`. Undefined until it was fetched. */
  readonly proof: string | undefined;
  /** Gets the present state, and waits if `wait` is set. */
  refresh(options?: DeletionWaitOptions): Promise<Deletion>;
}

export interface ReportOptions extends Pick<KeyOptions, "old"> {
  /** Their account. Take it from the app's own configuration: a home could name itself. */
  moderators: string;
  reason: string;
  /** From `newKey()`. With the same key, a repeated call reports once. */
  key?: string;
}

/** The copy of a reported message, in a dialogue with the moderators. */
export interface Report {
  chat: string;
  id: number;
  /** The ids of the files that were not copied, for example because they are too large or deleted. */
  leftOut: string[];
}

/** A custodian, as the trust file describes it. */
export interface Custodian {
  name: string;
  /** As its descriptor declares, usually an ISO 3166 code. */
  jurisdiction: string;
  legalEntity: string;
}

/** Who can open a chat. Everything but `available`, `state` and `cause` is from the trust file. */
export interface KeyHolders {
  /** Stores the encrypted messages, and has no key. */
  home: HomeInfo;
  /** In words, such as `any 2 of ch, is, sg`. */
  policy: string;
  /** The fewest custodians that can open a key. */
  needed: number;
  /** Whether enough custodians answer now, by the home's word. */
  available: boolean;
  /** `state` is `ok`, `frozen`, `unreachable` or another of `docs/operations/monitor.md`. */
  custodians: (Custodian & { available: boolean; state: string; cause: string | undefined })[];
}

export interface Member {
  account: string;
  role: "creator" | "admin" | "member" | "closed";
  bot: boolean;
}

/** A change of a chat's timer, members or visibility. It is the home's word: no signature is checked. */
export interface ChatStatement {
  /** Its number in the chat's chain. */
  number: number;
  /** The id of the last message before it; 0 if there was none. */
  after: number;
  /** When the home stored it. */
  atMs: number;
  /** The account that made the change. */
  by: string;
  /** A later version can have other values. */
  change:
    | ("timer" | "add" | "add_admin" | "add_bot" | "join" | "remove" | "leave")
    | ("promote" | "demote" | "public" | "private" | "subscribers");
  /** The accounts that joined, or were added, removed, promoted or demoted. */
  accounts: string[];
  /** Whether the new members were given the earlier messages. */
  history: boolean;
  /** For `timer`: its seconds, or undefined if the timer was ended. */
  timerS: number | undefined;
}

/** Selects a page. Without `before`, it has the newest statements. */
export interface StatementsOptions extends Abortable {
  /** A page's first statement, or `{ after: id, number: 0 }` for those before the message `id`. */
  before?: { after: number; number: number } | undefined;
  /** 1 to 256; 50 by default. */
  limit?: number;
}

export interface Invite {
  key: string;
  issuer: string;
  expiresMs: number;
  /** How many more accounts can join with it. */
  uses: number;
}

export interface SearchOptions extends ChatsOptions {
  /** Ids of chats; by default the accepted chats at the homes that this device has used. */
  chats?: readonly string[];
  /** Also searches these dates of these chats. The user must have chosen both: see {@link KeyOptions}. */
  old?: (Dates & { chats: readonly string[] }) | undefined;
  /** Stop after this many hits at each home; 50 by default. */
  limit?: number;
  /** Homes that get the words of this and all later searches. Ask the user first. */
  includeHomes?: readonly string[] | undefined;
  /**
   * How long each home may search; by default 20 s if there are several.
   *
   * Its hits until then count, and its other chats are `skipped` with the code `home_slow`.
   */
  timeoutMs?: number | undefined;
}

export interface SearchHit {
  message: Message;
  /** A part of the text. Joined, the spans give the excerpt. */
  excerpt: { text: string; match: boolean }[];
}

export interface TitleResult extends FromHomes {
  /** The latest first. The excerpt of a dialogue also has the partner's username. */
  hits: { chat: string; title: string; excerpt: SearchHit["excerpt"] }[];
  /** How many titles this device lacks. It reads none from a home that it has not used. */
  unsearched: number;
  /** Whether another call would read more of them. */
  more: boolean;
}

export interface SearchResult extends FromHomes {
  /** The newest first. */
  hits: SearchHit[];
  /** Whether no other message of these chats matches. */
  complete: boolean;
  /** Chats that have messages outside the searched dates. Offer to pass them in `old`. */
  older: string[];
  /**
   * Chats that were not searched completely, each with the code of the reason.
   *
   * `revision_mismatch` means that a message was edited during the search, so search again.
   */
  skipped: { chat: string; code: string }[];
  /**
   * Homes that list chats, but did not get the words. Offer to pass them as `includeHomes`.
   *
   * A home gets them once this device has created, joined or accepted a chat there, or sent a message.
   */
  unusedHomes: string[];
}

/**
 * A chat. Its calls go only to the home that its genesis names.
 *
 * A change of members returns once enough custodians' signatures are verified. The SDK saves the
 * signed change first, and submits the same one if you repeat the call.
 */
export interface Chat {
  readonly id: string;
  /** Gets state and title. */
  info(options?: Abortable & { previews?: boolean }): Promise<InboxEntry>;
  /** Gets a page of messages. Pass each to `readContent` to show it. */
  history(options?: HistoryOptions): Promise<HistoryPage>;
  /** Gets a message, or undefined if it was deleted. One from before the membership fails with `epoch_before_membership`. */
  message(id: number, options?: KeyOptions): Promise<Message | undefined>;
  /** Sends a chat message. It adds the fields that other clients need to show it. */
  send(message: NewMessage, options?: SendOptions): Promise<Message>;
  /** Cancels the upload that a failed or stopped `send` of this session has left. A device can have only 16. */
  abandonSend(key: string): Promise<void>;
  /** Stores exactly this JSON as a message. It refuses a value that JSON would change. */
  append(content: Content, options?: Pick<SendOptions, "key" | "signal">): Promise<Message>;
  /**
   * Copies a message with its files to a dialogue with moderators that has a timer.
   *
   * Pass the message that the user saw. It is reported even if it was edited or deleted since.
   */
  report(message: Message, options: ReportOptions): Promise<Report>;
  /** Raises the read mark, by default to the last message. It also accepts a request. */
  markRead(id?: number): Promise<void>;
  /** Accepts a request without marking anything as read. */
  accept(): Promise<void>;
  /** Gets the draft; empty if there is none. */
  draft(): Promise<string>;
  /** Saves a draft; an empty text deletes it. Call it when the user leaves, not at each letter. */
  saveDraft(text: string): Promise<void>;
  /**
   * Gets the `key` for sending the saved draft, unless that has another text than `text`.
   *
   * With it, devices that send the same draft store one message. Get it when you show the draft,
   * because the first device to send deletes that. Use it once, and without files or a reply.
   */
  draftKey(text: string): Promise<string | undefined>;
  /**
   * Gets the dialogue that both people use in place of this one, if they have begun two.
   *
   * It accepts both, once the user has accepted either. Write new messages into the returned one.
   */
  continuedIn(): Promise<string | undefined>;
  /** Sets the title. If another account wrote the profile, its reserved keys and lists of messages go. */
  rename(title: string): Promise<void>;
  /** Sets after how many seconds new messages and files are deleted, as an admin. `undefined` ends that. */
  setTimer(seconds: number | undefined): Promise<Outcome>;
  /** Gets whether admins can read a text for 48 hours after its author has deleted or edited it. */
  keepsRemoved(): Promise<boolean>;
  /** Turns that on or off, as an admin of a group or channel. It is off by default. */
  setKeepsRemoved(isOn: boolean): Promise<void>;
  /** Gets changes of the timer and the members, the oldest first. A subscriber cannot. */
  statements(
    options?: StatementsOptions,
  ): Promise<{ statements: ChatStatement[]; hasOlder: boolean }>;
  /** Gets up to 256 members. Pass `next` as `after` for more. */
  members(options?: { after?: string }): Promise<{ members: Member[]; next: string | undefined }>;
  /** Adds an account or `@username`. It reads only later messages, or with `history` all that this account can. */
  add(who: string, options?: { admin?: boolean; history?: boolean }): Promise<void>;
  remove(account: string): Promise<Outcome>;
  setRole(account: string, role: "admin" | "member"): Promise<Outcome>;
  /** Leaves the chat, or declines a request. */
  leave(): Promise<void>;
  /** Creates a secret link for `join` or `quorate chat join`: one use and 7 days by default. */
  invite(options?: {
    uses?: number;
    days?: number;
    history?: boolean;
  }): Promise<Invite & { link: string }>;
  invites(): Promise<Invite[]>;
  revokeInvite(key: string): Promise<Outcome>;
  /** Hides all messages and files of this account, like `hideOnly`. It also works after leaving. */
  hideOwn(): Promise<void>;
  /**
   * Deletes all messages and files, as an admin who can read them all. Returns undefined if there are none.
   *
   * A person whom the partner has blocked gets `blocked` here and from `delete`, and can use `hideOwn`.
   */
  clear(options?: DeletionWaitOptions): Promise<Deletion | undefined>;
  /**
   * Ends the chat for everybody, as its creator or as either person of a dialogue.
   *
   * Like `clear`, it is `pending` for a day if there are other members, and can need `announce`.
   */
  delete(options?: DeletionWaitOptions): Promise<Deletion>;
  /**
   * Lets the chat's stalled deletions go on. Returns false if there is none.
   *
   * It retries those within its dates, and then fails with `grant_date` if others wait.
   */
  retryDeletions(options?: KeyOptions): Promise<boolean>;
  /** Lists the large deletions that an admin can still cancel. */
  pendingDeletions(): Promise<
    { id: string; account: string; scope: DeletionScope; untilMs: number }[]
  >;
  cancelDeletion(id: string): Promise<void>;
  /** Says which custodians can open this chat, and whether they answer now. */
  keyHolders(): Promise<KeyHolders>;
}
