// What the roles of the user allow, so that a button can say why it is of no use. The node still judges each request.

import { isLoginNeeded, isRelayed, setRelayedUser, userName } from "./login.js";
import { post } from "./server.js";

const AGAIN_MS = 30_000;
const WHOLE_END = "\0";

let rights = null; // Null without a login, and until they are known.
let onChanged = () => {};

/** Read the user's roles now and then. These requests also keep the token of a hidden tab from expiring. */
export function followRights(changed) {
  onChanged = changed;
  const read = async () => {
    if (isLoginNeeded()) return;
    if (isRelayed) setRelayedUser((await post("/page/user", {})).user);
    if (userName()) await readRights();
  };
  read().catch(console.debug);
  setInterval(() => read().catch(console.debug), AGAIN_MS);
}

/** Return `isRoot`, and the `permissions` for keys. */
export async function readRights() {
  const { roles = [] } = await post("/v3/auth/user/get", { name: userName() });
  const isRoot = roles.includes("root");
  const found = isRoot ? [] : await Promise.all(roles.map((role) => post("/v3/auth/role/get", { role })));
  const earlier = JSON.stringify(rights);
  rights = { isRoot, permissions: found.flatMap((role) => role.perm ?? []) };
  if (JSON.stringify(rights) !== earlier) onChanged();
  return rights;
}

const isLimited = () => rights !== null && !rights.isRoot;
const writable = () => rights.permissions.filter((one) => one.permType?.includes("WRITE"));

/** `atob` returns one character for each byte, so its results compare as keys do. */
function covers({ key, range_end: rangeEnd }, name) {
  const [start, end] = [atob(key ?? ""), atob(rangeEnd ?? "")];
  return end ? start <= name && (end === WHOLE_END || name < end) : start === name;
}

// Each of these returns the reason, or an empty text if the user may.

export const whyNoDrill = () => (isLimited() ? `Drills need the role root, which ${userName()} lacks.` : "");
export const whyNoNewKey = () => (isLimited() && !writable().length ? `${userName()} may not write any key.` : "");

/** `key` is in base64, and `what` names it. */
export function whyNoWrite(key, what) {
  return isLimited() && !writable().some((one) => covers(one, atob(key))) ? `${userName()} may not change ${what}.` : "";
}
