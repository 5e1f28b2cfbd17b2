/** Defines `shoal ingress cert` and `shoal ingress zone`. */
import type { Command } from "commander";
import { clientAction, runWithClient, withEndpoint } from "../common/endpoint-options.ts";
import type { CertFlags } from "./ingress-certs.ts";

export function addIngressCertCommands(ingress: Command): void {
  const cert = ingress
    .command("cert")
    .description("Manage the TLS certificates of the HTTP ingress");
  const load = () => import("./ingress-certs.ts");

  withEndpoint(cert.command("add"))
    .description("Add your own certificate, such as a wildcard, or replace one with the same name")
    .argument("<chain-file>", "PEM file with the certificate, followed by its intermediates")
    .argument("[key-file]", "PEM file with the private key, unless the chain file contains it")
    .option("--name <name>", "Name of the certificate (default: its first hostname)")
    .option("--force", "Replace a certificate even if a routed hostname is then left without one")
    .option("--json", "Print JSON")
    .action((chain: string, key: string | undefined, flags: CertFlags, command: Command) =>
      runWithClient(command, "changes", async (api) =>
        (await load()).addCertificate(api, { chain, key }, flags),
      ),
    );
  withEndpoint(cert.command("ls"))
    .description("List the certificates, and explain missing ones")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await load()).listCertificates));
  withEndpoint(cert.command("rm"))
    .description("Remove a certificate")
    .argument("<name>", "Name of the certificate")
    .option("--force", "Remove it even if a routed hostname is then left without one")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await load()).removeCertificate));
  withEndpoint(cert.command("renew"))
    .description("Order a certificate now, for example after correcting a DNS record")
    .argument("[hostname]", "Hostname of a route (default: retry all failed orders)")
    .option("-d, --detach", "Do not wait for the orders")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await load()).renewCertificates));
  addZoneCommands(ingress);
}

function addZoneCommands(ingress: Command): void {
  const zone = ingress
    .command("zone")
    .description("Obtain wildcard certificates through a DNS provider");
  const load = () => import("./ingress-zones.ts");

  withEndpoint(zone.command("add"))
    .description(
      "Validate a domain and all hostnames below it with DNS-01, or replace its settings",
    )
    .argument("<domain>", "Domain name, such as example.com")
    .requiredOption("--provider <code>", "lego's code for the DNS provider, such as cloudflare")
    .requiredOption("--credentials-file <file>", "File with the provider's variables as NAME=VALUE")
    .option("--resolver <address...>", "DNS servers for lego's lookups (default: the leader's)")
    .option("--image <image>", "Image with lego 4 and sh (default: the official image)")
    .option("-d, --detach", "Do not wait for the wildcard certificate")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await load()).addZone));
  withEndpoint(zone.command("ls"))
    .description("List the zones")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await load()).listZones));
  withEndpoint(zone.command("rm"))
    .description("Remove a zone and its credentials")
    .argument("<domain>", "Name of the zone")
    .option("--force", "Remove it even if it has routes")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await load()).removeZone));
}
