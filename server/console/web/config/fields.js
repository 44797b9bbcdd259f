/** @import { BasinConfig, Resource, StreamConfig } from "../api/types.js" */
/** @import { Child } from "../ui/types.js" */
import { duration, localMinute } from "../text/format.js";
import { parseDuration } from "../text/parse.js";
import { named } from "../ui/blocks.js";
import { checkbox, disclosure, field, input, select } from "../ui/controls.js";
import { h } from "../ui/dom.js";

/**
 * `changes` returns only the edited fields, with null for "reset", or undefined if there are none.
 * @typedef {{ content: Child, changes: () => object | undefined }} Editor
 */

/**
 * Returns a reader of the control: undefined while it is unchanged, null once it is emptied.
 * @param {HTMLInputElement | HTMLSelectElement} control
 * @param {(text: string) => unknown} parse
 */
function watch(control, parse = (text) => text) {
  const initial = control.value.trim();
  return () => {
    const text = control.value.trim();
    if (text === initial) return undefined;
    return text === "" ? null : parse(text);
  };
}

/** @template {object} T @param {T} fields */
const ifAny = (fields) => (Object.values(fields).some((value) => value !== undefined) ? fields : undefined);

/** @param {StreamConfig} config */
export function retentionText({ retention_policy: policy }) {
  if (!policy) return "";
  return policy.age ? duration(BigInt(policy.age)) : "forever";
}

/** @param {Resource} stream */
export function expiryText({ ttl_secs, expires_at }) {
  return ttl_secs ? `after ${duration(BigInt(ttl_secs))} idle` : expires_at && localMinute(expires_at);
}

/** The streams that a watch or queue covers. @param {{ prefix: string, suffix?: string }} covering @returns {Child} */
export function prefixText({ prefix, suffix }) {
  return [prefix ? ["prefix ", named(prefix)] : "all streams", suffix ? [" with suffix ", named(suffix)] : []];
}

/** @param {string} text @returns {StreamConfig["retention_policy"] | { age: bigint }} */
export const parseRetention = (text) =>
  text === "forever" ? { infinite: {} } : { age: parseDuration(text, "Retention") };

/** @param {HTMLInputElement} control */
export const retentionField = (control) =>
  field("Retention", control, "Such as 12h, 30d or forever. Older records are deleted.");

/**
 * @param {StreamConfig} config
 * @param {{ isWatch?: boolean, hasRetention?: boolean }} options
 * @returns {Editor & { setWatch: (isWatch: boolean) => void }}
 */
export function streamEditor(config, { isWatch = false, hasRetention = true } = {}) {
  const minAge = config.delete_on_empty?.min_age_secs;
  const modes = {
    "client-prefer": "Client's, or else arrival",
    "client-require": "Client's, required",
    arrival: "Arrival time",
  };
  const storage = select({ "": "Default", express: "Express", standard: "Standard" }, config.storage_class ?? "");
  const retention = input({ value: retentionText(config), placeholder: "Default" });
  const mode = select({ "": "Default", ...modes }, config.timestamping?.mode ?? "");
  const future = select(
    { "": "Default", false: "Cap at arrival time", true: "Allow" },
    String(config.timestamping?.uncapped ?? ""),
  );
  const idle = input({ value: minAge === "0" ? "never" : minAge && duration(BigInt(minAge)), placeholder: "Default" });
  const read = {
    storage: watch(storage),
    retention: watch(retention, parseRetention),
    mode: watch(mode),
    future: watch(future, (text) => text === "true"),
    idle: watch(idle, (text) => ({ min_age_secs: text === "never" ? 0 : parseDuration(text, "Delete when empty") })),
  };
  const fixedInWatch = [
    field("Delete when empty", idle, "After a time such as 1h, or never."),
    field("Timestamps", mode),
    field("Future timestamps", future),
  ];
  const setWatch = (/** @type {boolean} */ on) => {
    isWatch = on;
    for (const element of fixedInWatch) element.hidden = on;
  };
  setWatch(isWatch);
  return {
    setWatch,
    content: h(
      "div",
      { class: "fields" },
      hasRetention && retentionField(retention),
      fixedInWatch,
      field("Storage class", storage, "A cluster that has only one class uses it for all streams."),
    ),
    changes: () =>
      ifAny({
        storage_class: read.storage(),
        retention_policy: read.retention(),
        timestamping: isWatch ? undefined : ifAny({ mode: read.mode(), uncapped: read.future() }),
        delete_on_empty: isWatch ? undefined : read.idle(),
      }),
  };
}

/** The form for a new basin has its own field for the retention. @param {BasinConfig} config */
export function basinEditor(config, isNew = false) {
  const onAppend = checkbox("Create missing streams on append", config.create_stream_on_append);
  const onRead = checkbox("Create missing streams on read", config.create_stream_on_read);
  const cipher = select(
    { "": "None", "aegis-256": "AEGIS-256", "aes-256-gcm": "AES-256-GCM" },
    config.stream_cipher ?? "",
  );
  const readCipher = watch(cipher);
  const defaults = streamEditor(config.default_stream_config ?? {}, { hasRetention: !isNew });
  const more = disclosure(
    "Defaults for new streams",
    !isNew && h("small", {}, "Unless set here, records are kept for 7 days."),
    defaults.content,
  );
  more.open = !isNew;
  const toggled = (/** @type {HTMLInputElement} */ box) =>
    box.checked === box.defaultChecked ? undefined : box.checked;
  return {
    content: [
      h("div", { class: "field" }, onAppend.element, onRead.element),
      field("Encryption", cipher, "Applies to new streams. Clients send the key with every append and read."),
      more,
    ],
    changes: () =>
      ifAny({
        create_stream_on_append: toggled(onAppend.box),
        create_stream_on_read: toggled(onRead.box),
        stream_cipher: readCipher(),
        default_stream_config: defaults.changes(),
      }),
  };
}
