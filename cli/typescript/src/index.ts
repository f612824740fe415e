export type * from "./api/accounts.ts";
export type * from "./api/chats.ts";
export * from "./api/errors.ts";
export * from "./quorate.ts";
