/**
 * Checks that the new version opens the old version's data: a worker's directory, a single manager's directory
 * (optionally autolocked), and a backup.
 */
import type { VaultStatus } from "../../../../agent/platform/sealing/data-keys.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { get } from "../chaos/cluster-state.ts";
import { formCluster, replaceAgent, waitManagers } from "./cluster.ts";
import { type Lists, desiredStateChanges } from "./lists.ts";
import type { Versions } from "./moves.ts";
import { createSteps, type StepReport } from "./steps.ts";
import { createAll, mustRead, PASSWORD, waitSettled } from "./work.ts";

const BACKUP = "/var/lib/docker/cluster.backup";
const PASSPHRASE = "/var/lib/docker/passphrase";

const infoOf = (host: Host, field: string) => host.docker("info", "-f", `{{.Swarm.${field}}}`);

/** Runs the scenario with host 1 as the manager and host 2 as the worker. */
export async function runDisk(
  lab: Lab,
  versions: Versions,
  isLocked: boolean,
  onStep: (report: StepReport) => void,
): Promise<StepReport[]> {
  const { old, new: next } = versions;
  const [manager, worker] = [lab.host(1), lab.host(2)];
  const hosts = [manager, worker];
  const cluster = await formCluster({ lab, version: old, managers: [manager], workers: [worker] });
  await createAll(manager);
  await waitSettled(manager);
  const steps = createSteps({
    lab,
    hosts,
    managers: () => [{ host: manager, version: cluster.versionOf(manager).name }],
    onStep,
  });
  let before: Lists | undefined;
  let unlockKey = "";

  const backUp = async () => {
    if (isLocked) {
      await manager.docker("swarm", "update", "--autolock=true");
      unlockKey = await manager.docker("swarm", "unlock-key", "-q");
      // Enabling autolock starts a data key rotation, which rewrites every secret. A backup taken during the rotation
      // would make the restored manager finish it, and the secrets would then differ from the recorded lists.
      await waitFor("the data key rotation to finish", async () => {
        const vault = await get<VaultStatus>(manager, "/shoal/v1/vault");
        return (
          vault.sealingKeyId !== undefined &&
          vault.nextKeyId === undefined &&
          vault.staleCount === 0
        );
      });
    }
    // With autolock, the unlock key is the backup's passphrase.
    const passphrase = isLocked ? unlockKey : "open sesame";
    await manager.run(["sh", "-c", `umask 077; cat > ${PASSPHRASE}`], { stdin: passphrase });
    const flags = isLocked ? [] : ["--passphrase-file", PASSPHRASE];
    await manager.run(["shoal", "backup", "--output", BACKUP, ...flags]);
    before = await steps.lists();
  };
  const sinceBackup = async () => {
    await mustRead(hosts, "steady", PASSWORD.name, PASSWORD.text);
    return before ? desiredStateChanges(before, await steps.lists()) : [];
  };
  const upgradeManager = async () => {
    const problems: string[] = [];
    await replaceAgent(manager, next);
    if (isLocked) {
      const state = await infoOf(manager, "LocalNodeState");
      if (state !== "locked") problems.push(`${manager.name} is ${state}, not locked`);
      await manager.run(["docker", "swarm", "unlock"], { stdin: `${unlockKey}\n` });
    }
    await waitManagers([manager]);
    return [...problems, ...(await sinceBackup())];
  };
  const restore = async () => {
    await manager.docker("swarm", "leave", "--force");
    await manager.run(["shoal", "restore", BACKUP, "--passphrase-file", PASSPHRASE]);
    const nodes = await manager.docker("node", "ls", "--format", "{{.ID}} {{.Hostname}} {{.Self}}");
    // After a restore, the host's previous node entry is a worker that will never reconnect, so remove it.
    const former = nodes.split("\n").find((line) => line.endsWith(` ${manager.name} false`));
    if (former === undefined) throw new Error(`The former manager is not listed: ${nodes}`);
    await manager.docker("node", "rm", "--force", former.split(" ")[0] ?? "");
    await waitSettled(manager);
    return sinceBackup();
  };

  try {
    const kind = isLocked ? "locked manager" : "manager";
    const isDone =
      (await steps.step(`backup by ${old.name}`, backUp)) &&
      (await steps.step(`a worker's files opened by ${next.name}`, async () => {
        await cluster.install(worker, next);
        return sinceBackup();
      })) &&
      (await steps.step(`the only ${kind}'s files opened by ${next.name}`, upgradeManager));
    if (isDone) {
      const title = `the backup of ${old.name} restored by ${next.name}`;
      await steps.step(title, restore, { isOutage: true });
    }
  } finally {
    steps.close();
  }
  return steps.reports;
}
