/** Defines `shoal cert`. */
import { type Command, Option } from "commander";
import { clientAction, runWithClient, withEndpoint } from "../common/endpoint-options.ts";
import type { CertificateFlags } from "./revocations.ts";

export function addRevocationCommands(program: Command): void {
  const cert = program
    .command("cert")
    .description("Revoke users' API certificates; shoal api-certs creates them");
  const withCertificate = (command: Command) =>
    withEndpoint(command)
      .argument("[user]", "User name in the certificates, as given to shoal api-certs --client")
      .option("--name <name>", "Instead of a user: a user name that looks like a path")
      .option(
        "--file <file>",
        "Instead of a user: one certificate, or the directory with its cert.pem",
      )
      .addOption(
        new Option(
          "--serial <hex>",
          "Instead of a user: the serial number of one certificate",
        ).conflicts("file"),
      )
      .option("--json", "Print JSON");

  withCertificate(cert.command("revoke"))
    .description(
      "Revoke all certificates issued to a user so far, or one certificate, and close their connections on all nodes",
    )
    .action((user: string | undefined, flags: CertificateFlags, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { revokeCertificates } = await import("./revocations.ts");
        await revokeCertificates(api, user, { ...command.optsWithGlobals(), ...flags });
      }),
    );
  withCertificate(cert.command("unrevoke"))
    .description("Undo a revocation")
    .action(
      clientAction("changes", async () => (await import("./revocations.ts")).unrevokeCertificates),
    );
  withEndpoint(cert.command("revoked"))
    .description("List the revocations, and the nodes that have not confirmed them")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./revocations.ts")).listRevocations));
}
