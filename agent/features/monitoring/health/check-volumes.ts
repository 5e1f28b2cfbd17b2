/** Checks that services still use the data that they had. */
import { capitalize } from "../../../../core/text.ts";
import { addFinding, addMissing, type CheckContext, serviceAlertId } from "./check.ts";

export function checkVolumes(context: CheckContext): void {
  const { volumes, stranded = [] } = context.observations;
  for (const { serviceId, advice } of stranded) {
    const outage = context.findings.get(serviceAlertId(serviceId));
    if (outage) outage.restores = [...(outage.restores ?? []), advice];
  }
  if (!volumes) {
    addMissing(context, "volumes", ["volume-data"]);
    return;
  }
  for (const { id, subject, isWaiting, isRolledBack, text, fix } of volumes) {
    const { name } = subject;
    const lack = isRolledBack
      ? "has left data behind in a rollback"
      : "does not have its earlier data";
    addFinding(context, {
      id: `volume/${id}`,
      kind: "volume-data",
      severity: isWaiting ? "critical" : "warning",
      subject,
      title: isWaiting ? `${name} waits for its data` : `${name} ${lack}`,
      reason: text.replace(/^volume/, "Volume"),
      remedy: capitalize(fix),
    });
    const outage = isWaiting ? context.findings.get(serviceAlertId(subject.id)) : undefined;
    if (outage?.kind === "service-unavailable") outage.causeIds ??= [`volume/${id}`];
  }
}
