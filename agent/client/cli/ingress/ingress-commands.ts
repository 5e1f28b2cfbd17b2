/** Defines `shoal ingress`. */
import { type Command, Option } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";
import { addIngressCertCommands } from "./ingress-cert-commands.ts";

export function addIngressCommands(program: Command): void {
  const ingress = program
    .command("ingress")
    .description("Route HTTP and HTTPS requests to services by hostname and path");
  withEndpoint(ingress.command("enable"))
    .description("Run the proxy on every node, or change its settings; other settings are kept")
    .option(
      "--acme-email <address>",
      "Obtain certificates with this contact address, and accept the CA's terms of service",
    )
    .option("--acme-directory <url>", "Directory URL of the ACME CA (default: Let's Encrypt)")
    .option("--acme-ca <file>", "PEM file with the root certificate of a private ACME directory")
    .option("--acme-eab-kid <id>", "Key ID, for a CA that requires external account binding")
    .option("--acme-eab-key-file <file>", "File with the HMAC key that belongs to --acme-eab-kid")
    .addOption(
      new Option("--no-acme", "Stop obtaining and renewing certificates").conflicts([
        "acmeEmail",
        "acmeDirectory",
        "acmeCa",
        "acmeEabKid",
        "acmeEabKeyFile",
      ]),
    )
    .option("--image <image>", "Image with HAProxy 2.6 or later (default: the official image)")
    .option("--with-registry-auth", "Send your registry credentials for --image to the nodes")
    .option("--http-port <port>", "Port for HTTP on the nodes (default: 80)")
    .option("--https-port <port>", "Port for HTTPS on the nodes (default: 443)")
    .option(
      "--constraint <constraint...>",
      "Run the proxy only on nodes that match these placement constraints",
    )
    .option("--no-constraint", "Run the proxy on all nodes")
    .option(
      "--reload-grace <duration>",
      "How long open connections, such as WebSockets, survive a reload of the proxy (default: 1h)",
    )
    .option(
      "--max-old-workers <number>",
      "Most proxy workers that are kept for such connections (default: 10)",
    )
    .option(
      "--trusted-proxy <range...>",
      "Addresses or CIDR ranges of the load balancers that may name a client's address and scheme",
    )
    .option("--no-trusted-proxy", "Trust no other proxy, which is the default")
    .option("--proxy-protocol", "Expect the PROXY protocol from the trusted proxies")
    .option("--no-proxy-protocol", "Expect only X-Forwarded-* headers, which is the default")
    .option(
      "--stop-notice <duration>",
      "How long the health URL fails before a proxy stops (default: 10s)",
    )
    .option("--access-log", "Log every request, which is the default")
    .option("--no-access-log", "Do not log requests")
    .option("--restart", "Replace the proxies, one node at a time, even if no setting has changed")
    .option(
      "--timeout <seconds>",
      "Maximum time to wait for the proxies, besides their stop notices",
      "300",
    )
    .option("--detach", "Return at once instead of waiting for the proxies")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await import("./ingress.ts")).runEnable));
  withEndpoint(ingress.command("disable"))
    .description("Stop the proxies and forget their settings; routes and certificates are kept")
    .option("-y, --yes", "Do not ask for confirmation")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await import("./ingress.ts")).disableIngress));
  withEndpoint(ingress.command("ls"))
    .description("List the routes with their certificates, and explain any problems")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./ingress-list.ts")).listIngress));
  addIngressCertCommands(ingress);
}
