// What people read about a failure: what happened, and then what to do.

import type { ErrorKind } from "@quorate/sdk";

export const UNEXPECTED =
  "Something went wrong. Load the page again, and tell the people who run this app if it repeats.";

/** For every code that has no text of its own, also that of a later server. */
export const BY_KIND: Record<ErrorKind, string> = {
  offline: "The server does not answer. Check your connection.",
  unknown_outcome: "The server did not confirm this. Check your connection, and try again.",
  quorum: "Too few custodians answer. Try again later.",
  signed_out: "This device is no longer signed in. Load the page again, and sign in.",
  forbidden: "The server does not allow this. Load the page again, and check that you may do it.",
  not_found: "This does not exist, or no longer. Check what you entered, or load the page again.",
  conflict: "Something has changed meanwhile. Load the page again, and repeat it.",
  limit: "You have reached a limit of this service. Try again later.",
  invalid: "This was not accepted. Check what you entered, and try again.",
  unverified:
    "This device could not verify the server's answer. Try again, and tell the people who run this app if it repeats.",
  name_changed:
    "This username now belongs to another account. Ask the person by another way whether it is theirs.",
};

/** Each key lists codes, without the `statement_` that a home puts before some. */
const TEXTS = {
  // Signing in, and the account.
  recovery_code_mistyped: "The recovery code is incomplete or has a typing error. Check your copy.",
  recovery_code_wrong: "This is not your account's recovery code. Use the latest that you saved.",
  wrong_login: "This login belongs to another account. Use a login of this device's account.",
  "login_required ticket": "Your login has expired. Log in again.",
  login_not_allowed: "This login may not use this service. Ask the people who run it for access.",
  "login_denied login_cancelled": "The login was cancelled. Log in again.",
  login_mix_up:
    "The sign-in service has sent you to another one. Do not go on, and tell the people who run this app.",
  login_taken: "This login has an account already. Use another login.",
  last_login: "This is your last login. Link another one first.",
  name_taken: "Somebody has this username, or one that looks like it. Choose another.",
  name_invalid:
    "This name is not allowed. For a username, take 2 to 32 letters of one alphabet, digits or underscores, and start with a letter.",
  suspended: "Your account is suspended. Contact your sign-in service.",
  closed: "This account is closed. Log in again to make a new one.",
  pairing_rejected: "Your other device has rejected this one. Log in again to ask once more.",
  "pairing_expired pairing_state": "The request has ended. Log in on the new device again.",
  pairing_code: "No device is waiting with this code. Log in on the new device again.",
  veto_too_late: "That was too late to stop it. Revoke the device that asked for it now.",
  unannounced:
    "This cannot be undone, so it needs your recovery code or a wait of 14 days. A new admin must always wait.",
  too_early: "The wait is not over yet. Try again later, or use your recovery code.",
  "clock bad_date grant_not_yet grant_expired not_yet_valid":
    "This device's clock seems to be wrong. Set it, and try again.",
  "update_needed store_format": "This needs another version of the app. Load the page again.",
  "trust no_sign_in unknown_home return_to":
    "This app is not set up correctly. Tell the people who run it.",

  // Members.
  blocked:
    "This person has blocked you, so you cannot write to them, and can delete only your own messages. Ask them by another way to unblock you.",
  banned: "An admin has banned you from this chat. Ask an admin to lift that.",
  "not_member chat_unknown": "You are not in this chat. Ask an admin to add you.",
  not_a_member: "This person is no longer in the chat. Check the list of members.",
  already_member: "This person is in the chat already. Check the list of members.",
  "role role_missing not_admin": "Your role in this chat does not allow this. Ask an admin.",
  last_admin: "The chat would have no admin left. Appoint another admin first.",
  "last_member removal_pending":
    "The chat has changed too recently for this. Try again in a day, or cancel your pending deletions.",
  full: "The chat has too many members or invite links. Remove some first.",
  "invite invite_link not_public":
    "This invite link is incomplete, used up, expired, or from before you were removed. Ask for a new one.",
  no_partner: "This is your own account. Choose somebody else.",

  // Messages, files and deletions.
  being_deleted: "This chat is being deleted. Cancel that first, or ask an admin to.",
  "chat_deleted empty": "This chat was deleted. Start a new one.",
  taken_down: "The operator has taken this chat down. Contact the people who run this service.",
  revision_mismatch: "The message has changed meanwhile. Read it, and try again.",
  "content_too_large body_too_large": "This is too long. Split it into smaller parts.",
  file_too_large: "This file is too large to show here. Download it instead.",
  upload_deleted: "The file has expired or was deleted before its message arrived. Send it again.",
  uploads_in_progress: "Too many uploads are not finished yet. Try again later.",
  view_once: "This file is deleted once it is seen. Open it with the command line.",
  "quota_exhausted disk_full": "There is no room for this now. Try again later, or send less.",
  epoch_before_membership:
    "This needs messages from before you joined. Ask a member who can read them.",
  grant_date: "This is older than the dates that you have opened. Open its month first.",
  not_pending: "This deletion can no longer be cancelled. Load the page again.",
  "already_pending too_many_pending":
    "Earlier deletions in this chat are still pending. Wait until they end, or cancel them.",
  export_changed:
    "The earlier archive cannot be continued. Choose another file, or export without one.",
};

export const BY_CODE = new Map(
  Object.entries(TEXTS).flatMap(([codes, text]) => codes.split(" ").map((code) => [code, text])),
);
