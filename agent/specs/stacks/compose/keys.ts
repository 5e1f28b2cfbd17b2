/**
 * Lists every known Compose key and how it is handled. DESIGN.md and the manual are generated from these tables.
 * Extension keys (`x-…`) are always allowed and ignored.
 */
import type { KeyRules } from "./key-rules.ts";
import type { Mapping } from "./node.ts";
import { type Report, reportInvalidKey, suggest, warn } from "./report.ts";
import { DEPLOY_SECTIONS } from "./keys-deploy.ts";
import { BUILD_KEYS, SERVICE_KEYS } from "./keys-service.ts";

const CREATE = "POST /networks/create";

const FILE_KEYS: KeyRules = {
  version: { to: "no effect" },
  name: {
    to: "no effect; a warning if it differs from the stack's name",
    inProject: "the default name of the stack",
  },
  services: { to: "services" },
  networks: { to: "networks; only networks that a service uses are created" },
  volumes: { to: "options for the mounts that use each volume" },
  secrets: { to: "secrets, created or external" },
  configs: { to: "configs, created or external" },
  include: {
    error: "not supported: use shoal deploy, or pass each file with -c (-c a.yml -c b.yml)",
    inProject: "adds the services and resources of other local projects",
  },
  models: { error: "not supported: run the model as a service" },
};

const LABELS = { labels: { to: "Labels" } } as const;
const EXTERNAL = {
  name: { to: "the exact name, without the stack prefix" },
  external: {
    to: "refers to an existing resource; the older `external: {name: …}` is also accepted",
  },
} as const;
const DATA_KEYS: KeyRules = {
  ...EXTERNAL,
  ...LABELS,
  file: { to: "Data: the file's contents" },
  content: { to: "Data: the inline text" },
  environment: { to: "Data: the variable's value" },
  template_driver: { to: "Templating.Name" },
};

/** The known keys of each section of a Compose file. */
export const KEY_SECTIONS: Readonly<Record<string, KeyRules>> = {
  file: FILE_KEYS,
  service: SERVICE_KEYS,
  ...DEPLOY_SECTIONS,
  "service.build": BUILD_KEYS,
  "service.extends": {
    service: { to: "the service to copy" },
    file: { to: "the file that defines it" },
  },
  "include[]": {
    path: { to: "the files to merge and include" },
    project_directory: { to: "the base of their relative paths" },
    env_file: { to: "their default variables (default: .env)" },
  },
  "service.depends_on.*": {
    condition: { to: "started, healthy or completed" },
    required: { to: "if false, a dependency on an undefined service is ignored" },
    restart: { to: "no effect; a warning if true" },
  },
  "service.networks.*": {
    aliases: { to: "Networks[].Aliases" },
    ipv4_address: { to: "Shoal.Addresses" },
    driver_opts: { to: "Networks[].DriverOpts" },
    ipv6_address: {
      warning: "the IPv6 address is derived from the IPv4 address: set ipv4_address",
    },
    link_local_ips: { warning: "link-local addresses are not reachable from other nodes" },
    mac_address: { warning: "set mac_address on the service, which applies to its first network" },
    priority: { warning: "networks are attached in name order" },
    gw_priority: { warning: "the default route uses the first non-internal network in name order" },
    interface_name: { warning: "the Docker Engine chooses interface names" },
  },
  network: {
    ...EXTERNAL,
    ...LABELS,
    driver: { to: `Driver in ${CREATE} (default overlay)` },
    driver_opts: { to: "Options" },
    internal: { to: "Internal" },
    attachable: { to: "Attachable" },
    enable_ipv6: { to: "EnableIPv6" },
    enable_ipv4: { warning: "cluster networks always have IPv4" },
    ipam: { to: "IPAM" },
  },
  "network.ipam": {
    driver: { to: "IPAM.Driver" },
    config: { to: "IPAM.Config" },
    options: { to: "IPAM.Options" },
  },
  "network.ipam.config[]": {
    subnet: { to: "Subnet" },
    gateway: { to: "Gateway" },
    ip_range: { to: "IPRange" },
    aux_addresses: { to: "AuxiliaryAddresses" },
  },
  volume: {
    ...EXTERNAL,
    labels: { to: "VolumeOptions.Labels of the mounts" },
    driver: { to: "VolumeOptions.DriverConfig.Name" },
    driver_opts: { to: "VolumeOptions.DriverConfig.Options" },
  },
  secret: {
    ...DATA_KEYS,
    // The Compose files are stored with the stack and can be displayed, which would expose the secret.
    content: { error: "inline content is not allowed for secrets: use `file` or `environment`" },
    driver: { error: "secret drivers are not supported: use `file`" },
    driver_opts: { error: "secret drivers are not supported: use `file`" },
  },
  config: DATA_KEYS,
};

/** Reports the keys of a map that are unknown, unsupported or ignored. */
export function checkKeys(report: Report, section: string, map: Mapping): void {
  const rules = KEY_SECTIONS[section] ?? {};
  for (const [key, node] of map.entries) {
    if (key.startsWith("x-")) continue;
    const rule = Object.hasOwn(rules, key) ? rules[key] : undefined;
    if (!rule) {
      const hint = suggest(report, key, Object.keys(rules), "remove it, or prefix it with x-");
      reportInvalidKey(report, node, `unknown key: ${hint}`);
    } else if ("error" in rule) reportInvalidKey(report, node, rule.error);
    else if ("warning" in rule) warn(report, node, `ignored: ${rule.warning}`);
  }
}
