// Reads a key with its earlier versions, as far as the history has them.

import { answers, post } from "./server.js";

async function get(key, revision = 0) {
  const found = await post("/v3/kv/range", { key, revision });
  return found.kvs?.[0];
}

/** The revision of the key's current value; undefined if it does not exist. The value is not transferred. */
export async function revisionOf(key) {
  const found = await post("/v3/kv/range", { key, keys_only: true });
  return found.kvs?.[0].mod_revision;
}

/** At most `wanted` versions of a key up to a revision (0: now), the newest first, and its `current` one, if it exists. */
export async function versionsOf(key, revision, wanted) {
  const found = await get(key, revision);
  const item = found ?? (revision ? undefined : (await lastBeforeDeletions(key)).at(-1));
  const versions = item ? [item, ...(await earlier(key, item, wanted))] : [];
  return { versions: versions.slice(0, wanted), hasOlder: versions.length > wanted, current: revision ? await get(key) : found };
}

/** Versions before this one, the newest first, as far as history is kept: those before a deletion, too. */
async function earlier(key, item, wanted) {
  const found = [];
  let last = item;
  let deleted = null;
  while (found.length < wanted) {
    if (Number(last.version) > 1) {
      try {
        last = await get(key, Number(last.mod_revision) - 1);
      } catch (error) {
        if (/compacted/.test(error.message)) break;
        throw error;
      }
    } else {
      deleted ??= await lastBeforeDeletions(key);
      const created = Number(last.create_revision);
      last = deleted.findLast((one) => Number(one.mod_revision) < created);
    }
    if (!last) break;
    found.push(last);
  }
  return found;
}

/** The last version before each deletion of the key, the oldest first. */
async function lastBeforeDeletions(key, since = 1) {
  const found = [];
  const watch = { create_request: { key, start_revision: since, prev_kv: true, filters: ["NOPUT"] } };
  for await (const { result } of answers("/v3/watch", watch, { progress_request: {} })) {
    if (!result || result.cancel_reason) break;
    if (result.compact_revision) return lastBeforeDeletions(key, result.compact_revision);
    if (result.created) continue;
    if (!result.events) break; // The requested progress notification: no more events follow.
    found.push(...result.events.map((event) => event.prev_kv).filter(Boolean));
  }
  return found;
}
