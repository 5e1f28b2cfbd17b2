/** @jsxImportSource hono/jsx/dom */
/** A table of volume copies. Volumes of the same name on different nodes are independent copies. */
import type { Child } from "hono/jsx/dom";
import { capitalize } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type { StandbyInfo, VolumeInfo, VolumeList } from "../../../../specs/volumes.ts";
import {
  standbyText,
  volumeSizeText,
  volumeStatusText,
  volumeUserText,
} from "../../../volume-text.ts";
import { ActionButton, Badge, type Column, href, Notice, statusRank, Table } from "../ui/index.ts";
import {
  ApiTime,
  type Link,
  Links,
  NodeLink,
  None,
  serviceAddresses,
  StackLink,
} from "./resource-links.tsx";

const WARNINGS_SHOWN_MAX = 5;

const STATUSES: Record<VolumeInfo["Status"], Omit<Status, "label">> = {
  "in-use": { level: "healthy" },
  "left-behind": {
    level: "warning",
    detail:
      "Its replicas have since started on another copy, without this data. Check both copies before you remove either.",
  },
  orphan: {
    level: "inactive",
    detail:
      "No existing service or container uses it. A service that is created again under its old name finds it.",
  },
  stale: {
    level: "inactive",
    detail: "The data was moved or restored to another node. No task starts on this copy.",
  },
  lost: {
    level: "critical",
    detail:
      'The node does not have the data that this volume held. Bring the disk back, restore a backup, or run "shoal volume accept".',
  },
  unknown: {
    level: "unknown",
    detail: "No service uses it, and its node did not say whether a container does.",
  },
};

const STANDBY_LEVELS: Record<StandbyInfo["State"], Status["level"]> = {
  current: "healthy",
  preparing: "progress",
  late: "warning",
  missing: "warning",
  needed: "critical",
  unknown: "unknown",
};

function standbyStatus(info: StandbyInfo): Status {
  const detail = info.Reason !== undefined && { detail: capitalize(info.Reason) };
  return { level: STANDBY_LEVELS[info.State], label: capitalize(standbyText(info)), ...detail };
}

export function volumeStatus(volume: VolumeInfo): Status {
  const label = capitalize(volumeStatusText(volume));
  const { State } = volume.Node;
  // A failover loses less than the restore or the empty volume that the other texts offer.
  if (volume.Standby?.State === "needed") return { ...standbyStatus(volume.Standby), label };
  if (State === "removed")
    return {
      level: "inactive",
      label,
      detail: "The node was removed. This record shows where the data was.",
    };
  if (State === "down" || State === "disconnected") {
    const level = State === "down" && volume.Status === "in-use" ? "critical" : "unknown";
    return { level, label, detail: "The node is unreachable. This is its last report." };
  }
  if (volume.Stale?.Reason === "incomplete") {
    return {
      level: "warning",
      label,
      detail: "A move or restore is writing this copy, or did not finish. No task starts on it.",
    };
  }
  return { ...STATUSES[volume.Status], label };
}

/** Without `isOneVolume`, the table links to each volume's page. With it, each copy can be removed. */
export function VolumeTable(props: { list: VolumeList; isOneVolume?: boolean; empty: Child }) {
  const {
    list: { Volumes, Warnings },
    isOneVolume = false,
    empty,
  } = props;
  const addressOf = serviceAddresses();
  const usersOf = ({ Users, Containers = [] }: VolumeInfo): Link[] => [
    ...Users.map((user) => ({ title: volumeUserText(user), to: addressOf(user.Service) })),
    ...Containers.map((name) => ({ title: `container ${name}` })),
  ];
  const name: Column<VolumeInfo> = {
    title: "Name",
    type: "text",
    value: ({ Name }) => Name,
    cell: ({ Name }) => <a href={href("volume", Name)}>{Name}</a>,
  };
  const status: Column<VolumeInfo> = {
    title: "Status",
    value: (row) => statusRank(volumeStatus(row)),
    cell: (row) => <Badge {...volumeStatus(row)} />,
  };
  const node: Column<VolumeInfo> = {
    title: "Node",
    value: ({ Node }) => Node.Hostname,
    cell: ({ Node }) => <NodeLink id={Node.ID} name={Node.Hostname} />,
  };
  const stack: Column<VolumeInfo> = {
    title: "Stack",
    isMinor: true,
    value: ({ Stack }) => Stack,
    cell: ({ Stack }) => <StackLink name={Stack} />,
  };
  const details: Column<VolumeInfo>[] = [
    {
      title: "Size",
      type: "number",
      isMinor: true,
      value: ({ SizeBytes }) => SizeBytes,
      cell: (row) =>
        row.SizeBytes === undefined && !row.IsMeasuring ? (
          <None text="Unknown" />
        ) : (
          volumeSizeText(row)
        ),
    },
    {
      title: "Used by",
      type: "text",
      isMinor: true,
      cell: (row) => <Links links={usersOf(row)} {...(isOneVolume ? { max: Infinity } : {})} />,
    },
    {
      title: "Last backup",
      isMinor: true,
      value: ({ LastBackup }) => LastBackup?.Time,
      cell: ({ LastBackup }) => <ApiTime time={LastBackup?.Time} none="Never" />,
    },
  ];
  if (Volumes.some(({ Standby }) => Standby))
    details.push({
      title: "Standby",
      value: ({ Standby }) => Standby && statusRank(standbyStatus(Standby)),
      cell: ({ Standby }) =>
        Standby ? <Badge {...standbyStatus(Standby)} /> : <None text="None" />,
    });
  const remove: Column<VolumeInfo> = {
    title: "Actions",
    type: "actions",
    cell: (row) => <RemoveButton volume={row} />,
  };
  const search = (row: VolumeInfo) =>
    [
      row.Name,
      row.Node.Hostname,
      row.Stack ?? "",
      volumeStatusText(row),
      ...row.Users.map(volumeUserText),
    ].join(" ");
  return (
    <>
      {Warnings.length === 0 ? null : (
        <Notice level="warning" title="This list may be incomplete">
          {Warnings.slice(0, WARNINGS_SHOWN_MAX).map((warning) => (
            <p key={warning}>{capitalize(warning)}</p>
          ))}
          {Warnings.length > WARNINGS_SHOWN_MAX ? (
            <p>{`And ${Warnings.length - WARNINGS_SHOWN_MAX} more warnings`}</p>
          ) : null}
        </Notice>
      )}
      {(isOneVolume ? Volumes : []).map(({ Node, Standby }) =>
        Standby?.Reason === undefined ? null : (
          <Notice key={Node.ID} level="warning" title={`The standby copy is ${Standby.State}`}>
            {`${capitalize(Standby.Reason)}.`}
          </Notice>
        ),
      )}
      <Table
        label={isOneVolume ? "copies" : "volumes"}
        rows={Volumes}
        id={({ Name, Node }) => `${Name} ${Node.ID}`}
        {...(isOneVolume ? {} : { search, sortBy: "Name" })}
        empty={empty}
        columns={
          isOneVolume ? [node, status, ...details, remove] : [name, status, node, stack, ...details]
        }
      />
    </>
  );
}

function RemoveButton({ volume }: { volume: VolumeInfo }) {
  // The cluster checks again that a spare copy is still spare, unless the removal is forced.
  const { Name, Node, IsSpare: isSpare, RemovalRisk } = volume;
  // The rest is advice for the command line.
  const risk = RemovalRisk?.split("; add --force")[0];
  const {
    detail = "A service keeps its data in this copy. The removal is refused while a task, a container or a stateful slot uses it.",
  } = volumeStatus(volume);
  return (
    <ActionButton
      role="steer"
      label="Remove"
      tone="danger"
      title={`Remove ${Name} on ${Node.Hostname}?`}
      confirmName={Name}
      action={{ do: "remove-volume", name: Name, node: Node.ID, isForced: !isSpare }}
      done={`Removing ${Name} on ${Node.Hostname}`}
    >
      <p>{detail}</p>
      {risk === undefined ? null : (
        <Notice level="warning" title="This removal is forced">{`${capitalize(risk)}.`}</Notice>
      )}
      {Node.State === "removed" ? (
        <p>Only the record is deleted. It is the only trace of the data.</p>
      ) : (
        <p>
          <strong>{`The files on ${Node.Hostname} are deleted permanently${isSpare ? "" : ", and they may exist nowhere else"}.`}</strong>{" "}
          Stopped task containers that refer to the volume are removed too, with their logs.
          Snapshots are kept.
        </p>
      )}
    </ActionButton>
  );
}
