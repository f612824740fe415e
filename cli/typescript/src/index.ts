export type * from "./api/accounts.ts";
export type * from "./api/chats.ts";
export * from "./api/errors.ts";
export { browserStore } from "./browser/store.ts";
export { newKey } from "./core/bytes.ts";
export { monthOf, opens } from "./core/dates.ts";
export { memoryStore } from "./core/memory-store.ts";
export { shortId } from "./core/text.ts";
export { type Addresses, Quorate } from "./quorate.ts";
