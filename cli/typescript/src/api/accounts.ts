import type {
  Abortable,
  Chat,
  ChatState,
  ChatsOptions,
  Deletion,
  FromHomes,
  HomeInfo,
  InboxEntry,
  InboxOptions,
  KeyHolders,
  Message,
  Outcome,
  Person,
  SearchOptions,
  SearchResult,
  TitleResult,
} from "./chats.ts";

/** Keeps the device key and a little state. Values are JSON, except for the keys. */
export interface Store {
  get(name: string): Promise<unknown>;
  /** Returns once the value is durable. `undefined` deletes it, or the key of this name. */
  set(name: string, value: unknown): Promise<void>;
  /** Creates an Ed25519 key, replacing the one of this name. */
  createKey(name: string): Promise<DeviceKey>;
  getKey(name: string): Promise<DeviceKey | undefined>;
  /** Runs `work` while no other tab or process holds the lock of this name. */
  lock<T>(name: string, work: () => Promise<T>): Promise<T>;
  /** Deletes all values and keys. */
  clear(): Promise<void>;
}

/** An Ed25519 key that signs, and cannot be exported. */
export interface DeviceKey {
  /** `ed25519:` and 64 hex characters. */
  readonly publicKey: string;
  sign(bytes: Uint8Array): Promise<Uint8Array>;
}

export interface ConnectOptions {
  /** The deployment's trust file, as text or parsed. Never fetch it from a home or an authority. */
  trust: string | object;
  /** By default IndexedDB in a browser, and a directory below `~/.config/quorate` in Node. */
  store?: Store;
  /** The sign-in service; by default the first one in the trust file. */
  signInUrl?: string;
  /** Replaces the global `fetch`. */
  fetch?: typeof fetch;
}

/** A way to log in, offered by an authority's sign-in service. */
export interface Provider {
  id: string;
  name: string;
  /** The built-in login of `quorate dev`, which checks nothing. */
  trial: boolean;
}

export interface LoginOptions extends Abortable {
  /** The id of a {@link Provider}; the first one by default. */
  provider?: string;
  /** In a browser, the app's address as the service has it; by default that of this page. */
  returnTo?: string;
  /** Log in on any other machine by typing a code there. */
  withCode?: boolean;
  /**
   * Shows the login page. Node prints its address by default. A browser goes there for `signIn`,
   * and otherwise opens a tab, which must come back to a page that calls `Quorate.connect`.
   */
  openLogin?: (url: string, code: string | undefined) => void | Promise<void>;
}

export interface RecoveryCodeOptions extends LoginOptions {
  /**
   * Shows a new recovery code. Resolve once the user has saved it: only then does it take effect.
   *
   * Tell the user to keep it even if the call fails, because it can still take effect.
   */
  showRecoveryCode?: (code: string) => void | Promise<void>;
}

export interface AnnounceOptions extends LoginOptions {
  /** The present recovery code, which stays valid. With it, nothing waits. */
  recoveryCode?: string | undefined;
}

export interface Recovery {
  method: "recover";
  code: string;
  /** By default, all other devices are revoked. */
  keepDevices?: boolean;
  /** Keeps only the service's authority. Use it if another one revokes each new device. */
  dropOtherAuthorities?: boolean;
}

/** The callbacks ask the user. Their defaults use the browser's dialogs, or the terminal. */
export interface SignInOptions extends RecoveryCodeOptions {
  /**
   * Chooses the home of a new account, for ever: its new chats, drafts and contacts go there.
   *
   * It is called only if there are several. Without it, the account gets the trust file's first.
   */
  chooseHome?: (homes: readonly HomeInfo[]) => string | Promise<string>;
  /**
   * The authorities that a new account names beside the service's. Each can revoke its devices.
   *
   * By default one of another company, because a recovery without the code needs two.
   */
  otherAuthorities?: readonly string[];
  /** The login has an account already. After a wrong code it is called again, with the error. */
  chooseAccess?: (error: Error | undefined) => Promise<{ method: "pair" } | Recovery>;
  /** Shows `link` as a QR code. Called again with `code` when the other device calls `deviceRequests`. */
  showPairing?: (pairing: { link: string; code: string | undefined }) => void;
}

export interface Device {
  id: string;
  /** Whether it is this device. */
  current: boolean;
  /** A `disputed` device has no access until the account's fork is settled, or it is revoked. */
  state: "live" | "expired" | "revoked" | "disputed";
  /**
   * Whether it was added on another branch of a fork. The home relays that without a signature.
   *
   * Custodians describe no such device while it is disputed: it then has no `approver`, `addedMs`
   * is the earliest possible time, and `expiresMs` is `Infinity`.
   */
  fromFork: boolean;
  /** The custodians that report it as revoked. If they are too few for `state`, warn the user. */
  revokedAt: string[];
  /** Whether it can stop what waits. It still can after one authority has revoked it. */
  mayVeto: boolean;
  /** Whether its revocation may keep a device that is not listed. Ask the user to revoke it again. */
  keepsUnknown: boolean;
  addedBy: "sign_up" | "approval" | "recovery";
  /** The device that approved it. */
  approver: string | undefined;
  addedMs: number;
  expiresMs: number;
}

/** A new device that has logged in, and waits for approval. */
export interface DeviceRequest {
  device: string;
  /** What it says of itself, such as `Chrome on Linux`. Nothing proves that; it can be empty. */
  label: string;
  /** Computed on this device. Approve only if the new device shows the same. */
  code: string;
  approve(): Promise<void>;
  reject(): Promise<void>;
}

/** What an announcement allows: to hand over or empty a chat, remove a login, or close the account. */
export type Intent = { chat: string } | { login: Login } | "close";

/** A recovery without the code, or an announcement without it. */
export interface Waiting {
  /** The hash of its statement. */
  id: string;
  kind: "recovery" | "close" | "code" | "authorities" | "unlink" | "chat";
  /** The device that can act after the wait. */
  device: string;
  /** The earliest end of the wait. */
  readyMs: number;
  isFor(intent: Intent): boolean;
  /** Stops it. After `readyMs` that is never `confirmed`, because the device may have acted. */
  veto(): Promise<Outcome>;
}

/** A change of the account that was not made here, from the chain that custodians signed. */
export interface Notice {
  /** The hash of its statement, or the id of a revoked device. */
  id: string;
  kind:
    | "device_added"
    | "device_revoked"
    | "recovered"
    | "recovery_begun"
    | "announced"
    | "recovery_code_replaced"
    | "account_changed";
  device: string | undefined;
  /** Undefined if it is not known, as for a revocation. */
  atMs: number | undefined;
}

/** Up to when this device knows the account's statements. A home can hide later ones. */
export interface Freshness {
  /** When enough custodians last confirmed them, or 0. If no read has succeeded, the first attempt. */
  signedMs: number;
  /** Whether that is over a day ago. Warn the user then: a recovery could be hidden. */
  isStale: boolean;
  /** Show these. They come from the same read, and a home could refuse another. */
  notices: Notice[];
  /** What a veto can stop, also from that read. */
  waiting: Waiting[];
}

/** A statement that a device has signed in a chat. That it took effect is the home's word. */
export interface DeviceChange {
  device: string;
  chat: string;
  home: string;
  atMs: number;
  /** A pending `deletion`, or a change of `docs/identity.md`, such as `add`, `remove` or `leave`. */
  kind: string;
  /** The members that it is about. */
  accounts: string[];
}

export interface Login {
  id: string;
  /** The provider's name. */
  provider: string;
  linkedMs: number;
}

export interface Contact {
  account: string;
  name: string;
  phone?: string | undefined;
}

/** An event of {@link Session.changes}. */
export type Change =
  /** Every later change at this home will be reported. It comes first, and again after `offline`. */
  | { type: "online"; home: string }
  /** This home does not answer, and is tried again. The other homes' changes go on. */
  | { type: "offline"; home: string; error: Error }
  /** A chat is new in the inbox, or its state, title or members have changed. */
  | { type: "chat"; chat: string; state: ChatState }
  | { type: "left"; chat: string }
  /** A new message, which may have been edited already, or an edit. Also those of this device. */
  | { type: "message"; chat: string; message: Message; isEdit?: true }
  /** Store this, and pass it as `cursor` at the next start. It covers only earlier changes. */
  | { type: "checkpoint"; cursor: string }
  /** Only with a `cursor`: the chat cannot be read now. Its changes wait, and it is tried again. */
  | { type: "stalled"; chat: string; error: Error }
  /** A message was edited in a chat whose `messages` are not read. Remove your copy of it. */
  | { type: "edited"; chat: string; id: number }
  /** The messages or edits from `first` to `last` were left out: the home says that they need `old`. */
  | { type: "gap"; chat: string; first: number; last: number; dateMs: number }
  /** Remove your copies of these messages and files. Each range has its first and its last id. */
  | { type: "deleted"; chat: string; ranges: [number, number][]; files: string[] }
  /** Drop your copies of this chat, or of all at `home` if `chat` is undefined, and read them again. */
  | { type: "reset"; chat: string | undefined; home?: string }
  /** Drafts, contacts or devices' names have changed. */
  | { type: "settings" }
  | { type: "notice"; notice: Notice };

export interface ChangesOptions extends Abortable {
  /**
   * Chooses the chats whose messages are read; by default all but requests.
   *
   * Reading lets the home open that chat. The others still get `chat`, `edited`, `deleted` and `reset`.
   */
  messages?: (chat: ChatState) => boolean;
  /**
   * Continues after a stored `checkpoint`. The first time, pass `"start"` or `"now"`.
   *
   * With it, nothing is skipped: a new chat is reported from its first message, and the changes of
   * a chat that `messages` refuses wait until its state changes and it is chosen.
   */
  cursor?: string;
}

/** What an export will have, and how long it will take without its files. */
export interface ExportEstimate extends FromHomes {
  chats: number;
  messages: number;
  /** One for each epoch and profile. The real number can be smaller. */
  keys: number;
  /** The longer of the time for the requests and the wait for the account's release budget. */
  durationMs: number;
  /** The time for the requests. An export with a budget of its own takes this long. */
  transferMs: number;
  /** If the budget is too small: the commands with which custodians' officers allow this export. */
  askOfficers: string[];
}

export interface ExportProgress {
  chatsDone: number;
  /** It grows while homes list their chats. */
  chats: number;
  bytes: number;
  /** The home that the export reads or waits for. */
  home: string;
  /** Set while the export waits for the account's release budget. */
  waitsUntilMs: number | undefined;
  /** Goes on without the rest of `home`. */
  skipHome(): void;
  /** Ends the archive with what it has. Unlike the signal, it leaves one that can be `previous`. */
  finish(): void;
}

/** What one home may use in one export. Data that is copied from `previous` does not count. */
export interface HomeLimits {
  ms: number;
  bytes: number;
}

export interface ExportOptions extends Abortable {
  /** By default an hour and 10 GB if there are several homes, and no limit for one. */
  homeLimits?: Partial<HomeLimits> | undefined;
  /** An earlier archive of this device. Its unchanged chats and files are copied, and need no key. */
  previous?: Blob | undefined;
  onProgress?: (progress: ExportProgress) => void;
}

/** What an export has. The archive's `skipped.json` and `INCOMPLETE.json` say what it lacks. */
export interface ExportResult extends FromHomes {
  /** Whether no home is missing, and nothing was skipped. */
  complete: boolean;
  chats: number;
  /** Channels that the account only subscribes to. They are listed without their messages. */
  subscriptions: number;
  /** What is missing or cut short, in words, with the code of the reason. */
  skipped: { home: string | undefined; item: string; code: string }[];
}

/**
 * An account on this device.
 *
 * The SDK renews a device that is in use, 14 days before it expires. Tabs and processes that share
 * a store take turns.
 *
 * While the account's home is down, `revokeDevice`, a veto, a renewal and a recovery with the code
 * go through another home. Drafts, contacts, approving a device, a new recovery code and `announce`
 * need the account's home.
 */
export interface Session {
  readonly account: string;
  readonly device: string;
  /** The account's home, from its genesis. New chats, drafts and contacts go there. */
  readonly home: string;

  /** Gets a page of chats with their titles, the latest first. */
  inbox(options?: InboxOptions): Promise<InboxEntry[] & FromHomes>;
  /** Gets the state of all chats, the latest first. It needs no key. */
  chats(options?: ChatsOptions): Promise<ChatState[] & FromHomes>;
  /** Returns a handle without a request. Its first call finds the chat's home. */
  chat(id: string): Chat;
  /**
   * Finds or creates the dialogue with an account or `@username`.
   *
   * It looks at all homes first. If one does not answer and no other has the dialogue, it fails with
   * the code `home_missing`, unless `evenIfMissing` is set. A new one goes to `home`, by default the
   * account's. If both people have begun one, both get the earlier one; see `Chat.continuedIn`.
   *
   * @throws NameChangedError if the name belonged to another account before.
   */
  dialogue(
    who: string,
    options?: { acceptChange?: boolean; evenIfMissing?: boolean; home?: string },
  ): Promise<Chat>;
  /**
   * Creates a group, or another `kind` of chat. `members` are accounts or `@username`s.
   *
   * It stays at `home` for ever, by default the account's.
   */
  createGroup(
    title: string,
    options?: { members?: readonly string[]; kind?: "group" | "channel" | "own"; home?: string },
  ): Promise<Chat>;
  /** Joins with an invite link, or with a text that ends in one, such as a page's address. */
  join(link: string): Promise<Chat>;
  /** Finds messages with all the words. Do not call it while the user types: it opens the chats. */
  search(words: string, options?: SearchOptions): Promise<SearchResult>;
  /**
   * Finds accepted chats by title, and dialogues by the partner's name. No home gets the words.
   *
   * Each call first reads up to 100 more titles, and each of them opens its chat to the home.
   */
  searchTitles(words: string, options?: Abortable): Promise<TitleResult>;
  /**
   * Follows all chats and the account. All iterators share one connection to each home, which resumes by itself.
   *
   * It ends with the signal or `close`, and throws `signed_out` if the device is revoked.
   */
  changes(options?: ChangesOptions): AsyncIterableIterator<Change>;
  /**
   * Gets a deletion's present state from its stored `statement`, also after the chat has ended.
   *
   * The proof is checked against that text, so never take it from a server.
   */
  deletion(statement: string): Promise<Deletion>;
  keyHolders(): Promise<KeyHolders>;
  /** Predicts how long `export` takes. It needs no key. */
  estimateExport(options?: Abortable): Promise<ExportEstimate>;
  /**
   * Writes the account's data at all homes as a signed ZIP archive, and closes `sink`.
   *
   * It opens the keys of all dates. A home that exceeds `homeLimits` is missing, with the code
   * `export_limit`. Continue with `previous` then.
   */
  export(sink: WritableStream<Uint8Array>, options?: ExportOptions): Promise<ExportResult>;

  /** Gets all drafts by chat id. */
  drafts(): Promise<Map<string, string>>;
  /**
   * The home can forge contacts. Pass `verified` before you give one history, or save it again:
   * that returns only those that a device of this account signed, unless it was revoked.
   */
  contacts(options?: { verified?: boolean }): Promise<Contact[]>;
  saveContact(contact: Contact): Promise<void>;
  deleteContact(account: string): Promise<void>;
  /** Finds an exact `@username`, and remembers its account. Throws like {@link dialogue}. */
  find(username: string, options?: { acceptChange?: boolean }): Promise<Person>;
  /** Gets an account's names. It is cached, and falls back to the id instead of failing. */
  person(account: string): Promise<Person>;
  /** Sets this account's names. `null` removes one. Read them with `person(account)`. */
  setProfile(names: { username?: string | null; displayName?: string | null }): Promise<Person>;
  /**
   * Blocks or unblocks an account: it cannot write to this one, or add it to a chat.
   *
   * Each home keeps its own list, so repeat the call when a missing home is back. `inbox`, `chats`
   * and `changes` copy the blocks of the account's home to homes that lack them.
   */
  setBlocked(account: string, blocked: boolean): Promise<FromHomes>;
  /** Lists the accounts that this one has blocked at any home. */
  blocked(): Promise<string[] & FromHomes>;

  devices(): Promise<Device[]>;
  /** Gets the name that each device has given itself. A thief's can take any, so also show the id. */
  deviceNames(): Promise<Map<string, string>>;
  /** Names this device; by default after its browser and system. No device can name another. */
  nameDevice(name?: string): Promise<void>;
  /** Answers the new devices, which then show their code. Call it only when the user asks for that. */
  deviceRequests(options?: Abortable): Promise<DeviceRequest[]>;
  /** Approves the device that shows this QR link or, after `deviceRequests`, this code. */
  approveDevice(codeOrLink: string): Promise<void>;
  /**
   * Revokes a device through any home, and ends its veto. Repeat it to ask for `confirmed` again.
   *
   * Of the devices that it has approved, only those that `devices` lists now stay.
   */
  revokeDevice(device: string): Promise<Outcome & FromHomes>;
  /**
   * Lists what these devices have signed in chats, the latest first. Show it after a revocation.
   *
   * Of a home in `missingHomes`, it has only the part that was read.
   */
  changesOf(devices: readonly string[], options?: Abortable): Promise<DeviceChange[] & FromHomes>;
  /** Gets the notices that were not dismissed on this device. */
  notices(): Promise<Notice[]>;
  dismissNotice(id: string): Promise<void>;
  /** Says whether notices may be missing, also if no home answers. Call it at the start and every hour. */
  freshness(): Promise<Freshness>;
  /** Lists what a veto can stop. Its notice has the same id. */
  waiting(): Promise<Waiting[]>;
  /**
   * Tells all devices of an intent, after a fresh login. Repeat the refused call 14 days later.
   *
   * Call it only for the user's own wish, never because a home asks: see `isUnannounced`.
   */
  announce(intent: Intent, options?: AnnounceOptions): Promise<void>;
  /**
   * Gets the account's authorities, and whether each recovery needs the code.
   *
   * `fromFork` is set if a fork has changed them. The home relays that without a signature.
   */
  recoverySettings(): Promise<{ authorities: string[]; codeOnly: boolean; fromFork?: true }>;
  /** Switches recoveries without the code off, or on again, after a fresh login. */
  setCodeOnly(codeOnly: boolean, recoveryCode: string, options?: LoginOptions): Promise<void>;
  /** Gets after how long an absence the account closes, and whether its searches are refused. */
  dataSettings(): Promise<{ inactivityMonths: number; restricted: boolean; fromFork?: true }>;
  /** Sets after how many months of absence the account closes, after a fresh login. */
  setInactivity(months: 6 | 12 | 18, options?: LoginOptions): Promise<void>;
  /** Has custodians refuse the account's searches, or allow them again, after a fresh login. */
  setRestricted(restricted: boolean, options?: LoginOptions): Promise<void>;
  /** Replaces the recovery code, after a fresh login. It needs the present code. */
  replaceRecoveryCode(code: string, options?: RecoveryCodeOptions): Promise<void>;
  /** Announces a new code to all devices, if the present one is lost. That one works meanwhile. */
  announceRecoveryCode(options?: RecoveryCodeOptions): Promise<void>;
  /** Puts the code that this device has announced into effect, after its wait and a fresh login. */
  finishRecoveryCode(options?: LoginOptions): Promise<void>;
  logins(): Promise<Login[]>;
  /** Links another login, after a fresh one of the account. It calls `openLogin` for each. */
  linkLogin(options?: LoginOptions & { newProvider?: string }): Promise<void>;
  /** Removes a login, after a fresh one. It needs the recovery code, or an announcement's wait. */
  removeLogin(login: Login, options?: AnnounceOptions): Promise<void>;
  /** Creates a bot at this account's home, after a fresh login. It signs in from the empty `store`. */
  createBot(store: Store, options?: LoginOptions): Promise<string>;

  /**
   * Closes the account for ever, after a fresh login, and deletes this device's key and state.
   *
   * It needs the recovery code, or the wait after `announce("close")`. A home in `missingHomes`
   * learns of it from the custodians.
   */
  closeAccount(options?: AnnounceOptions): Promise<Outcome & FromHomes>;
  /** Revokes this device, with its veto and its announcements, and deletes its key and state. */
  signOut(): Promise<void>;
  /** Ends streams and timers. The device stays signed in. */
  close(): void;
}
