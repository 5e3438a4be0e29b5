// @ts-check
// The dialog in which an administrator sets up backups.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { saveFile } from "../ui/download.js";
import { field } from "../ui/form.js";
import { button } from "../ui/widgets.js";

/** The first field of a recovery file, as in `cli/commands/src/volume/recovery_file.rs`. */
const RECOVERY_FORMAT = "Quorate recovery file 1";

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
  const save = () => {
    saved = recovery();
    saveFile(new Blob([saved], { type: "application/json" }), `quorate-recovery-${new Date().toISOString().replace(/\D/g, "").slice(0, 14)}.json`);
  };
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

/** The backup target is a Secret of the system's namespace. */
export const setUpBackupsButton = () =>
  may({ verb: "create", group: "", resource: "secrets", namespace: "kube-system" }) && button("Set up backups", setUpBackups, "primary");
