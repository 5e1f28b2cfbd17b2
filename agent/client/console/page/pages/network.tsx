/** @jsxImportSource hono/jsx/dom */
/** The network page: the cluster's networks, connections to published ports, and the network diagnostics. */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import { plural } from "../../../../../core/text.ts";
import type { NetFinding, NetReport } from "../../../../../net/rpc/methods.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type { ClusterNetwork, NetworkUsage } from "../../messages/resources.ts";
import {
  ActionButton,
  ask,
  Badge,
  Button,
  Card,
  Empty,
  Loaded,
  Meter,
  Notice,
  Page,
  type Result,
  session,
  statusRank,
  Table,
  useEvery,
} from "../ui/index.ts";
import { PortsCard } from "../widgets/port-table.tsx";
import { Links, None, serviceLink } from "../widgets/resource-links.tsx";

const POLL_MS = 10_000;
/** A network is nearly full when this fraction of its addresses is in use, as in `shoal net doctor`. */
const FULL = 0.8;

type Row = ClusterNetwork & { pool: NetworkUsage["networks"][number] | undefined };

export function NetworkPage() {
  const usage = useEvery<NetworkUsage>("net/use", POLL_MS);
  const networks = useEvery<ClusterNetwork[]>("net/networks", POLL_MS);
  const pools = new Map(usage.response?.networks.map((pool) => [pool.id, pool]));
  return (
    <Page title="Network">
      {usage.problem === "" ? null : (
        <Notice level="warning" title="Cannot read the addresses and connections">
          {usage.problem}
        </Notice>
      )}
      <Card title="Networks">
        <Loaded
          result={networks}
          show={(list) => (
            <NetworkTable
              rows={list.map((network) => ({ ...network, pool: pools.get(network.id) }))}
            />
          )}
        />
      </Card>
      <PortsCard usage={usage} />
      <Doctor />
    </Page>
  );
}

const usedShare = ({ pool }: Row) => pool && 1 - pool.free / pool.addresses;

function networkStatus(row: Row): Status {
  const share = usedShare(row) ?? 0;
  if (share >= 1)
    return {
      level: "critical",
      label: "Full",
      detail: "New tasks on this network get no address.",
    };
  if (share >= FULL) return { level: "warning", label: "Nearly full" };
  if (row.users.length > 0) return { level: "healthy", label: "In use" };
  // Other users' services can be on a network that belongs to no stack.
  if (session.stacks && row.stack === undefined) return { level: "inactive", label: "Shared" };
  return { level: "inactive", label: "No services" };
}

function NetworkTable({ rows }: { rows: Row[] }) {
  return (
    <Table
      label="networks"
      rows={rows}
      id={({ id }) => id}
      search={(row) =>
        [
          row.name,
          row.pool?.subnet ?? "",
          networkStatus(row).label,
          ...row.users.map(({ name }) => name),
        ].join(" ")
      }
      sortBy="Name"
      pageSize={20}
      empty={
        <Empty title="No networks">Each stack creates its own network when it is deployed.</Empty>
      }
      columns={[
        { title: "Name", value: ({ name }) => name },
        {
          title: "Status",
          value: (row) => statusRank(networkStatus(row)),
          cell: (row) => <Badge {...networkStatus(row)} />,
        },
        {
          title: "Type",
          isMinor: true,
          value: ({ driver, isIngress, traits }) =>
            [driver, ...(isIngress ? ["routing mesh"] : []), ...traits].join(", "),
        },
        {
          title: "Subnet",
          type: "code",
          isMinor: true,
          value: ({ pool }) => pool?.subnet,
          cell: ({ pool }) => pool?.subnet ?? <None />,
        },
        {
          title: "Addresses",
          isMinor: true,
          value: usedShare,
          cell: (row) => (
            <Meter
              share={usedShare(row)}
              text={`${row.pool?.free} of ${row.pool?.addresses} free`}
            />
          ),
        },
        {
          title: "Services",
          type: "text",
          isMinor: true,
          cell: ({ users }) => <Links links={users.map(serviceLink)} max={2} />,
        },
        { title: "Actions", type: "actions", cell: (row) => <RemoveButton network={row} /> },
      ]}
    />
  );
}

function RemoveButton({
  network: { id, name, stack, users, isIngress },
}: {
  network: ClusterNetwork;
}) {
  if (users.length > 0 || isIngress || (session.stacks && stack === undefined)) return null;
  return (
    <ActionButton
      role="steer"
      label="Remove"
      tone="danger"
      title={`Remove network ${name}?`}
      action={{ do: "remove-network", id }}
      done={`Removed network ${name}`}
    >
      <p>
        No service uses this network. The removal is refused while a task or a standalone container
        is still attached to it.
      </p>
    </ActionButton>
  );
}

const SEVERITIES: Record<NetFinding["severity"], Status> = {
  error: { level: "critical", label: "Error" },
  warning: { level: "warning", label: "Warning" },
  ok: { level: "healthy", label: "OK" },
};

/** Runs the checks of `shoal net doctor` only on request, because they take several seconds on every node. */
function Doctor() {
  const [result, setResult] = useState<Result<NetReport> | undefined>(undefined);
  const isChecking = result?.problem === "" && result.response === undefined;
  const check = async () => {
    setResult({ problem: "" });
    try {
      setResult({ response: (await ask("net/doctor")) as NetReport, problem: "" });
    } catch (error) {
      setResult({ problem: reasonOf(error) });
    }
  };
  return (
    <Card
      title="Diagnostics"
      actions={
        <Button label="Check the network" isDisabled={isChecking} onClick={() => void check()} />
      }
    >
      {result ? (
        <Loaded result={result} show={(report) => <Findings report={report} />} />
      ) : (
        <p class="quiet">
          Runs <code>shoal net doctor</code> on every node and suggests fixes. It takes a few
          seconds and changes nothing.
        </p>
      )}
    </Card>
  );
}

function Findings({
  report: { cluster, nodes, checks, warnings, errors, note },
}: {
  report: NetReport;
}) {
  const rows = [{ hostname: "Cluster", findings: cluster }, ...nodes]
    .flatMap(({ hostname, findings }) => findings.map((finding) => ({ ...finding, hostname })))
    .filter(({ severity }) => severity !== "ok")
    .map((row, index) => ({ ...row, id: String(index) }));
  const totals = `${plural(checks, "check")}, ${plural(warnings, "warning")}, ${plural(errors, "error")}`;
  return (
    <>
      {note === undefined ? null : <Notice>{note}</Notice>}
      {rows.length === 0 ? (
        <Notice level="healthy" title="No problems found">
          {totals}
        </Notice>
      ) : (
        <Table
          label="findings"
          rows={rows}
          id={({ id }) => id}
          search={({ hostname, check, about, seen }) => `${hostname} ${check} ${about} ${seen}`}
          sortBy="Severity"
          toolbar={<span class="quiet">{totals}</span>}
          columns={[
            { title: "Node", value: ({ hostname }) => hostname },
            {
              title: "Severity",
              value: ({ severity }) => statusRank(SEVERITIES[severity]),
              cell: ({ severity }) => <Badge {...SEVERITIES[severity]} />,
            },
            { title: "Check", isMinor: true, value: ({ check }) => check },
            {
              title: "Problem and fix",
              type: "text",
              cell: ({ about, seen, fix }) => (
                <>
                  {seen.includes(about) ? seen : `${about}: ${seen}`}
                  <p class="quiet">{fix}</p>
                </>
              ),
            },
          ]}
        />
      )}
    </>
  );
}
