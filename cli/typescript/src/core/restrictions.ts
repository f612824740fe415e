// One custodian's set of an account's revocations and vetoes (`docs/identity.md`).

import { derive, hex, unhex } from "./bytes.ts";
import * as s from "./shape.ts";

/** More than the limits of `docs/identity.md` allow. */
const ITEMS_MAX = 32_768;

/** An item is one of these bytes and an id, in hex. */
export const [REVOKED, VETO_ENDED, VETOED, KEEPS_UNKNOWN] = ["00", "01", "02", "03"];

const ids = s.list(s.id, ITEMS_MAX);
const setShape = s.object({ revoked: s.record, vetoed: ids, keeps_unknown: ids });

/** Reads a set as its sorted items. */
export const restrictionsShape: s.Shape<string[]> = (value, path) => {
  const { revoked, vetoed, keeps_unknown } = setShape(value, path);
  const devices = ids(Object.keys(revoked), path);
  return [
    ...devices.map((id) => (s.flag(revoked[id], path) ? VETO_ENDED : REVOKED) + id),
    ...vetoed.map((hash) => VETOED + hash),
    ...keeps_unknown.map((id) => KEEPS_UNKNOWN + id),
  ].sort();
};

export const restrictionsHash = (items: readonly string[]) =>
  hex(derive("quorate/restrictions/1", unhex(items.join(""))));
