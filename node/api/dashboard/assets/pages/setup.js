// @ts-check
// The dialogs in which an administrator sets up backups and alerts.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { button, dropdown } from "../ui/widgets.js";

/** The first field of a recovery file, as in `cli/commands/src/volume/recovery_file.rs`. */
const RECOVERY_FORMAT = "Quorate recovery file 1";

const RECEIVER_FORMATS = [
  ["ntfy", "An ntfy topic"], ["slack", "A Slack-compatible webhook"], ["teams", "A Microsoft Teams workflow"], ["discord", "A Discord webhook"],
  ["telegram", "A Telegram bot"], ["json", "A webhook for JSON"], ["heartbeat", "A heartbeat monitor"],
];

const TELEGRAM_URL = "https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT";

/** Both settings are Secrets of the system's namespace. */
const maySetUp = () => may({ verb: "create", group: "", resource: "secrets", namespace: "kube-system" });

/** @param {string} label @param {any} state @param {string} name @param {string} [tag] @param {object} [attributes] */
const field = (label, state, name, tag = "input", attributes = {}) =>
  h("label.field", { key: name }, label,
    h(tag, { name, value: state[name] ?? "", spellcheck: "false", autocomplete: "off", ...attributes, oninput: (/** @type {any} */ event) => (state[name] = event.target.value) }));

/** @param {string} name @param {string} text */
function download(name, text) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: "application/json" }));
  link.download = name;
  link.click();
}

/** A second attempt must not leave the user with files that have different passwords. */
const generated = Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

function setUpBackups() {
  /** @type {Record<string, string>} */
  const form = { location: "" };
  const uses = (/** @type {string} */ scheme) => form.location.trim().startsWith(scheme);
  const recovery = () => {
    const { location, password, s3AccessKey, s3SecretKey, s3Region, sshKey, sshKnownHosts } = form;
    const credentials = {
      password: password || generated,
      ...(uses("s3:") && { s3AccessKey, s3SecretKey, s3Region: s3Region || undefined }),
      ...(uses("sftp:") && { sshKey, sshKnownHosts }),
    };
    return `${JSON.stringify({ format: RECOVERY_FORMAT, location: location.trim(), credentials }, null, 2)}\n`;
  };
  // No backup may be encrypted with a password that the user does not have.
  let saved = "";
  const save = () => download(`quorate-recovery-${new Date().toISOString().replace(/\D/g, "").slice(0, 14)}.json`, (saved = recovery()));
  ask({
    title: "Set up backups",
    verb: "Start backups",
    isIncomplete: () => !form.location.trim() || saved !== recovery(),
    body: () => [
      field("Location", form, "location", "input", { placeholder: "s3:https://HOST/BUCKET, sftp://USER@HOST/PATH, or a shared directory" }),
      uses("s3:") && [field("Access key ID", form, "s3AccessKey"), field("Secret access key", form, "s3SecretKey", "input", { type: "password" }), field("Region, if any", form, "s3Region")],
      uses("sftp:") && [field("Private key, without a passphrase", form, "sshKey", "textarea"), field("Output of ssh-keyscan", form, "sshKnownHosts", "textarea")],
      field("Password, if the location has backups already", form, "password", "input", { type: "password" }),
      h("p", null, "First save the recovery file, and keep it outside this site. Nobody can read the backups without it. Everything is then backed up daily."),
      h("div", null, button("Save the recovery file", save, undefined, !form.location.trim())),
    ],
    async run(signal, print) {
      await command({ setUpBackups: { recovery: saved } }, signal, print);
    },
  });
}

function setUpAlerts() {
  const receiver = { format: "ntfy", url: "" };
  ask({
    title: "Set up alerts",
    verb: "Save and send a test",
    isIncomplete: () => !receiver.url.trim(),
    body: () => [
      h("label.field", null, "Receiver", dropdown("Receiver", RECEIVER_FORMATS, receiver.format, (value) => (receiver.format = value))),
      field("URL", receiver, "url", "input", { placeholder: receiver.format === "telegram" ? TELEGRAM_URL : "" }),
      h("p", null, `It replaces the receiver named ${receiver.format}, if there is one.`),
    ],
    async run(signal, print) {
      await command({ setReceiver: { ...receiver, url: receiver.url.trim() } }, signal, print);
    },
  });
}

/** @param {boolean} lacksBackups */
export const setupButtons = (lacksBackups) => maySetUp() && [lacksBackups && button("Set up backups", setUpBackups), button("Set up alerts", setUpAlerts)];
