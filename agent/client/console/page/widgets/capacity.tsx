/** @jsxImportSource hono/jsx/dom */
/** The cluster's total CPU, memory and disk, and how much of each is used and reserved. */
import { plural, sizeText } from "../../../../../core/text.ts";
import type { HostUsage } from "../../../../../net/rpc/methods.ts";
import type { OverviewNode } from "../../../../specs/overview.ts";
import type { ClusterUsage } from "../../messages/nodes.ts";
import { percentText } from "../../model/usage.ts";
import { Loaded, Meter, store, useEvery } from "../ui/index.ts";

const PERIOD_MS = 10_000;

type Reading = { node: OverviewNode; host: HostUsage };

export function Capacity() {
  return (
    <Loaded
      result={useEvery<ClusterUsage>("use", PERIOD_MS)}
      show={(usage) => <Totals usage={usage} />}
    />
  );
}

function cpuText(cpus: number): string {
  return `${Number(cpus.toFixed(cpus < 100 ? 1 : 0))}`;
}

/** Only nodes that report their usage count, so that a silent node does not look like free capacity. */
function Totals({ usage }: { usage: ClusterUsage }) {
  const readings = usage.nodes.flatMap(({ nodeId, host }) => {
    const node = store.nodes.get(nodeId);
    return node && host ? [{ node, host }] : [];
  });
  const sum = (of: (reading: Reading) => number | undefined) =>
    readings.reduce((total, reading) => total + (of(reading) ?? 0), 0);
  const cpus = { used: sum(({ host }) => host.cpus), total: sum(({ node }) => node.cpus) };
  const memory = {
    used: sum(({ host }) => host.memoryBytes),
    total: sum(({ node, host }) => host.memoryLimitBytes ?? node.memoryBytes),
  };
  const diskBytes = sum(({ host }) => host.space?.sizeBytes);
  const disk = { used: diskBytes - sum(({ host }) => host.space?.freeBytes), total: diskBytes };
  const silent = store.nodes.size - readings.length;
  return (
    <>
      <div class="capacity">
        <Resource
          title="CPU"
          {...cpus}
          text={`${cpuText(cpus.used)} of ${cpuText(cpus.total)} CPUs used, ${cpuText(sum(({ node }) => node.reservedCpus))} reserved`}
        />
        <Resource
          title="Memory"
          {...memory}
          text={`${sizeText(memory.used)} of ${sizeText(memory.total)} used, ${sizeText(sum(({ node }) => node.reservedMemoryBytes))} reserved`}
        />
        <Resource
          title="Disk"
          {...disk}
          text={`${sizeText(disk.used)} of ${sizeText(disk.total)} used`}
        />
      </div>
      {silent <= 0 ? null : (
        <small>{`Not included: ${plural(silent, "node")} without metrics.`}</small>
      )}
    </>
  );
}

function Resource({
  title,
  used,
  total,
  text,
}: {
  title: string;
  used: number;
  total: number;
  text: string;
}) {
  const share = total > 0 ? Math.min(1, used / total) : undefined;
  return (
    <div>
      <h3>{title}</h3>
      <Meter share={share} text={percentText(share ?? 0)} />
      {share === undefined ? null : <small>{text}</small>}
    </div>
  );
}
