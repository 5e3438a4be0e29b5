// @ts-check
// The page of the cluster's settings: alerts, the floating address and users.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { reloadSettings, useSettingsTable } from "../api/settings.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { saveFile } from "../ui/download.js";
import { askToRun, choice, field } from "../ui/form.js";
import { table } from "../ui/table.js";
import { badge, button, card, empty, facts, failure, loading, pageHeader, pending } from "../ui/widgets.js";

/** @import { Child } from "../ui/dom.js" */
/** @import { Column } from "../ui/table.js" */

const SYSTEM_NAMESPACE = "kube-system";

const RECEIVER_FORMATS = [
  ["ntfy", "An ntfy topic"], ["slack", "A Slack-compatible webhook"], ["teams", "A Microsoft Teams workflow"], ["discord", "A Discord webhook"],
  ["telegram", "A Telegram bot"], ["json", "A webhook for JSON"], ["heartbeat", "A heartbeat monitor"],
];

const TELEGRAM_URL = "https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT";

const ROLES = [["view", "view: look only"], ["edit", "edit: deploy and operate"], ["admin", "admin: also grant access"], ["cluster-admin", "cluster-admin: everything"]];

const CREDENTIAL_FORMATS = [["context", "quorate"], ["kubeconfig", "kubectl"]];

/** The scope of a role in the whole cluster. No namespace has this name. */
const EVERYWHERE = "*";

/** @param {string} verb @param {string} resource Alerts are a Secret, and the address is in a ConfigMap. */
const mayInSystem = (verb, resource) => may({ verb, group: "", resource, namespace: SYSTEM_NAMESPACE });

/** @param {string} verb */
const mayOnUsers = (verb) => may({ verb, group: "quorate.dev", resource: "users" });

/** @param {string} text */
const paragraph = (text) => () => h("p", null, text);

/** @param {"receivers" | "users"} action @param {Column[]} columns @param {Child} [whenEmpty] */
function settingsTable(action, columns, whenEmpty) {
  const { value, error } = useSettingsTable(action);
  if (!value) return error ? failure(error) : loading();
  return [value.warnings && h("pre.warnings", null, value.warnings), table(action, columns, value.rows, { whenEmpty })];
}

function addReceiver() {
  const receiver = { format: "ntfy", url: "" };
  const body = () => [
    choice("Receiver", RECEIVER_FORMATS, receiver, "format"),
    field("URL", receiver, "url", "input", { placeholder: receiver.format === "telegram" ? TELEGRAM_URL : "" }),
    h("p", null, `It replaces the receiver named ${receiver.format}, if there is one.`),
  ];
  const action = { title: "Add a receiver", verb: "Save and send a test", outlivesDialog: false, isIncomplete: () => !receiver.url.trim(), body };
  askToRun(action, () => ({ setReceiver: { ...receiver, url: receiver.url.trim() } }), reloadSettings);
}

/** @param {string} name */
function testReceiver(name) {
  const body = paragraph("The cluster sends it a message, in the same way as an alert.");
  askToRun({ title: `Test receiver ${name}?`, verb: "Send a test", body }, () => ({ settings: { testReceiver: { name } } }), reloadSettings);
}

/** @param {string} name */
function removeReceiver(name) {
  const body = paragraph("It gets no more alerts, and the cluster forgets its URL.");
  askToRun({ title: `Remove receiver ${name}?`, verb: "Remove", isDestructive: true, body }, () => ({ settings: { removeReceiver: { name } } }), reloadSettings);
}

function alertsCard() {
  const mayChange = mayInSystem("update", "secrets");
  /** @type {Column[]} */
  const columns = [
    { title: "Receiver", style: "name", value: (row) => row.NAME },
    { title: "Format", style: "minor", isFolded: true, value: (row) => row.FORMAT },
    { title: "Waiting", style: "minor number", value: (row) => row.PENDING },
    { title: "Last sent", style: "number muted", cell: (row) => row["LAST SENT"] },
  ];
  const actions = (/** @type {Record<string, string>} */ { NAME }) =>
    h("div.tools", null, button("Test", () => testReceiver(NAME), "small"), button("Remove", () => removeReceiver(NAME), "small danger"));
  if (mayChange) columns.push({ title: "Actions", style: "number", cell: actions });
  return card("Alerts",
    settingsTable("receivers", columns, empty("No receivers", "Nobody is told of a problem.")),
    mayChange && button("Add a receiver", addReceiver, "small"));
}

/** @param {string} current */
function changeAddress(current) {
  const form = { address: current };
  const body = () => [
    field("Address", form, "address", "input", { placeholder: "192.168.1.200" }),
    h("p", null, "Choose an unused address of the machines' LAN, and point your domains there. An empty field removes the address."),
    current && h("p", null, `Clients that use ${current} lose their way to the cluster.`),
  ];
  const action = { title: "Change the floating address", verb: "Save", isIncomplete: () => form.address.trim() === current, body };
  askToRun(action, () => ({ settings: { setAddress: { address: form.address.trim() || "none" } } }));
}

function addressCard() {
  const informer = useObjects(KINDS.configmaps, { namespace: SYSTEM_NAMESPACE, fields: "metadata.name=quorate-network" });
  const { "cluster-address": address = "", "address-pool": pool } = informer.items[0]?.data ?? {};
  return card("Floating address",
    pending(informer) || h("div.row", null, facts([["Address", address || "None, so clients use the address of one machine"], ["Pool for published ports", pool]])),
    informer.isLoaded && mayInSystem("patch", "configmaps") && button("Change", () => changeAddress(address), "small"));
}

function addUser() {
  const form = { name: "", role: "edit", scope: "", format: "context" };
  /** @type {{file: Blob, name: string} | undefined} */
  let credentials;
  const save = () => credentials && saveFile(credentials.file, credentials.name);
  const scopes = () => [["", "Choose one"], ...useObjects(KINDS.namespaces).items.map(({ metadata }) => [metadata.name]), [EVERYWHERE, "The whole cluster"]];
  ask({
    title: "Add a user",
    verb: "Add",
    isIncomplete: () => !form.name.trim() || !form.scope,
    body: () => credentials
      ? [h("p", null, `Send the user the file ${credentials.name}, which your browser has saved. The cluster keeps no copy.`), h("div", null, button("Save it again", save))]
      : [field("Name", form, "name"), choice("Role", ROLES, form, "role"), choice("Namespace", scopes(), form, "scope"), choice("Credentials for", CREDENTIAL_FORMATS, form, "format")],
    async run(signal, print) {
      const { role, scope, format } = form;
      const user = { name: form.name.trim(), role, namespace: scope === EVERYWHERE ? null : scope, isKubeconfig: format === "kubeconfig" };
      // The output is the private key, which does not belong on the screen.
      const text = await command({ settings: { addUser: user } }, signal, (printed, isDiagnostic) => isDiagnostic && print(printed)).finally(reloadSettings);
      credentials = { file: new Blob([text], { type: "application/octet-stream" }), name: `${user.name}.${format}` };
      save();
    },
  });
}

/** @param {string} name */
function revokeUser(name) {
  const body = paragraph("All certificates of this user stop working at once. If they are yours, you lose this dashboard too.");
  askToRun({ title: `Revoke user ${name}?`, verb: "Revoke", isDestructive: true, body }, () => ({ settings: { revokeUser: { name } } }), reloadSettings);
}

/** @param {Record<string, string>} user */
function accessOf({ GROUPS, ROLES: roles }) {
  const groups = GROUPS.split(",").map((group) => (group === "system:masters" ? "Full control" : `group ${group}`));
  const granted = roles.split(",").map((role) => role.split("/").reverse().join(" in "));
  return [...groups, ...granted].filter((part) => !part.endsWith("<none>")).join(", ");
}

function usersCard() {
  /** @type {Column[]} */
  const columns = [
    { title: "Name", style: "name", value: (row) => row.NAME },
    { title: "Access", style: "minor fluid", isFolded: true, value: accessOf },
    { title: "Status", value: (row) => row.STATUS, cell: (row) => badge({ tone: row.STATUS === "Active" ? "ok" : "idle", label: row.STATUS }) },
  ];
  const revoke = (/** @type {Record<string, string>} */ { NAME, STATUS }) => STATUS === "Active" && button("Revoke", () => revokeUser(NAME), "small danger");
  if (mayOnUsers("delete")) columns.push({ title: "Actions", style: "number", cell: revoke });
  return card("Users", settingsTable("users", columns), mayOnUsers("create") && button("Add a user", addUser, "small"));
}

export function settingsPage() {
  const cards = [mayInSystem("get", "secrets") && alertsCard(), mayInSystem("list", "configmaps") && addressCard(), mayOnUsers("list") && usersCard()];
  return [pageHeader("Settings"), cards.some(Boolean) ? cards : h("p.muted", null, "Alerts, the floating address and users are shown to administrators.")];
}
