/** Verifies that leaving Swarm loses nothing. */
import { transferSecrets } from "./copy.ts";
import { findData, isSameConfig, isUnreadable, unreadableSecretText } from "./group-checks.ts";
import { findGroups, titleOf } from "./groups.ts";
import { nodeChanges, unreachableHosts } from "./nodes.ts";
import type { Session } from "./survey.ts";

/** Lists everything that exists only in Swarm. Secrets are compared by their data. */
export async function findLeftovers(session: Session): Promise<string[]> {
  const { swarm, shoal, hosts, records } = session;
  const leftovers = unreachableHosts(session);
  for (const { group, phase } of records) {
    if (phase !== "imported")
      leftovers.push(`the move of ${titleOf(group)} is unfinished (${phase})`);
  }
  for (const { Services, Networks } of findGroups(session)) {
    leftovers.push(
      ...Services.map(({ Spec }) => `service ${Spec.Name} is still in Swarm`),
      ...Networks.map(({ Name }) => `network ${Name} is still in Swarm`),
    );
  }
  for (const host of hosts) {
    leftovers.push(...nodeChanges(host, session).map((text) => `${host.name} lacks the ${text}`));
  }
  for (const config of swarm.configs) {
    const copy = findData(shoal.configs, config.Spec.Name);
    if (!copy) leftovers.push(`config ${config.Spec.Name} exists only in Swarm`);
    else if (!isSameConfig(config, copy)) leftovers.push(differsText("config", config.Spec.Name));
  }
  const copied = swarm.secrets.filter(({ Spec }) => findData(shoal.secrets, Spec.Name));
  for (const secret of swarm.secrets.filter((one) => !copied.includes(one))) {
    const text = `secret ${secret.Spec.Name} exists only in Swarm`;
    leftovers.push(isUnreadable(secret) ? unreadableSecretText(secret) : text);
  }
  for (const { Name, Outcome } of await transferSecrets(session, copied, { CompareOnly: true })) {
    if (Outcome !== "equal") leftovers.push(differsText("secret", Name));
  }
  return leftovers;
}

export function differsText(kind: "secret" | "config", name: string): string {
  return `${kind} ${name} has different data in Swarm and in shoal: remove the outdated one`;
}
