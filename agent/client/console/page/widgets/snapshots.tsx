/** @jsxImportSource hono/jsx/dom */
/** The snapshots of a service or volume, and the dialogs that back it up and restore it. */
import { useRef, useState } from "hono/jsx/dom";
import { shortId } from "../../../../../core/objects/backup.ts";
import { plural } from "../../../../../core/text.ts";
import type { RestorePreview, ServiceBackupInfo, SnapshotInfo } from "../../../../specs/volumes.ts";
import {
  ActionDialog,
  Card,
  Checkbox,
  DialogButton,
  Empty,
  Loaded,
  Notice,
  SelectField,
  Table,
  Tag,
  TextField,
  Time,
  timeText,
  useResponse,
} from "../ui/index.ts";

const TASKS_SHOWN_MAX = 20;

const MODE_EFFECTS: Record<ServiceBackupInfo["Mode"], string> = {
  live: "The files are read while the tasks keep running.",
  snapshot: "The files are read from a btrfs snapshot while the tasks keep running.",
  stop: "Each task stops while its files are saved, and then starts again. Other tasks that mount the same volume on that node stop too.",
  dump: "The dump command runs in each task's container, and its output is saved. The tasks keep running.",
};

/** `name` is that of the service, or of one of its volumes. `subject` selects it in requests. */
type Names = { name: string; subject: string };
type Subject = Names & { backup: ServiceBackupInfo };

export function BackUpButton(props: Subject) {
  return (
    <DialogButton
      label="Back up now"
      role="steer"
      dialog={(close) => <BackUpDialog {...props} onClose={close} />}
    />
  );
}

function BackUpDialog({ name, subject, backup, onClose }: Subject & { onClose: () => void }) {
  const [isForced, setForced] = useState(false);
  return (
    <ActionDialog
      title={`Back up ${name}?`}
      label="Back up"
      action={{ do: "back-up", subject, isForced }}
      done={`Backing up ${name}`}
      onClose={onClose}
    >
      <p>{`A snapshot of ${backup.Service} is saved to ${backup.Repository}. ${MODE_EFFECTS[backup.Mode]}`}</p>
      {hasFailed(backup) ? (
        <>
          <Notice level="warning" title="The last backup failed">
            {backup.LastFailure?.Message}
          </Notice>
          <Checkbox
            label="Accept a new volume's content, although its snapshots will push out those of an earlier volume, and create the repository again if it has vanished (--force)"
            isChecked={isForced}
            onChange={setForced}
          />
        </>
      ) : null}
    </ActionDialog>
  );
}

export function hasFailed({ LastFailure, LastSuccess = "" }: ServiceBackupInfo): boolean {
  return LastFailure !== undefined && LastFailure.Time > LastSuccess;
}

/** Listing snapshots runs restic on a node, so the list is not polled. It is reloaded when `state` changes. */
export function SnapshotsCard({ name, subject, backup, state }: Subject & { state: string }) {
  const isNew = String(backup.LastSuccess === undefined);
  const loaded = useResponse<SnapshotInfo[]>(
    `backups/snapshots?${new URLSearchParams({ subject, isNew }).toString()}`,
    state,
  );
  // The path changes after the first backup. Showing the loading state then would close an open restore dialog.
  const last = useRef<SnapshotInfo[]>(null);
  last.current = loaded.response ?? last.current;
  const result = last.current ? { ...loaded, response: last.current } : loaded;
  const slots = new Set(
    result.response
      ?.filter(({ Kind }) => Kind === "files" || Kind === "dump")
      .map(({ Slot }) => Slot),
  );
  const restoreLatest = (
    <DialogButton
      label={slots.size > 1 ? "Restore all slots" : "Restore latest"}
      role="steer"
      dialog={(close) => <RestoreLatestDialog name={name} subject={subject} onClose={close} />}
    />
  );
  return (
    <Card title="Snapshots" actions={slots.size > 0 ? restoreLatest : null}>
      <Loaded
        result={result}
        show={(rows) => (
          <Table
            label="snapshots"
            rows={rows}
            id={({ ID }) => ID}
            search={({ ID, Time: time, Kind, Node, Volumes }) =>
              `${shortId(ID)} ${time} ${timeText(Date.parse(time))} ${Kind} ${Node} ${Volumes.join(" ")}`
            }
            sortBy="Taken"
            isDescending
            pageSize={10}
            empty={
              <Empty title="No snapshots">The repository has no snapshot of {name} yet.</Empty>
            }
            columns={[
              {
                title: "Snapshot",
                isMinor: true,
                value: ({ ID }) => ID,
                cell: ({ ID }) => <code>{shortId(ID)}</code>,
              },
              {
                title: "Taken",
                value: ({ Time: time }) => Date.parse(time),
                cell: ({ Time: time }) => <Time atMs={Date.parse(time)} isAbsolute />,
              },
              {
                title: "Kind",
                value: ({ Kind }) => Kind,
                cell: ({ Kind, IsIncomplete }) => (
                  <Tag>{IsIncomplete ? `${Kind} (incomplete)` : Kind}</Tag>
                ),
              },
              { title: "Slot", isMinor: true, value: ({ Slot }) => Slot },
              { title: "Node", isMinor: true, value: ({ Node }) => Node },
              {
                title: "Volumes",
                type: "text",
                isMinor: true,
                value: ({ Volumes }) => Volumes.join(", "),
              },
              {
                title: "Actions",
                type: "actions",
                cell: (snapshot) => (
                  <DialogButton
                    label="Restore"
                    role="steer"
                    dialog={(close) => (
                      <RestoreDialog
                        name={name}
                        subject={subject}
                        snapshot={snapshot}
                        onClose={close}
                      />
                    )}
                  />
                ),
              },
            ]}
          />
        )}
      />
    </Card>
  );
}

/** Asks the cluster what a restore in place would do. `slots` is empty until the plan is known. */
function useRestorePlan(request: { subject: string; snapshot?: string } | undefined) {
  const plan = useResponse<RestorePreview>(
    request && `backups/restore-plan?${new URLSearchParams(request).toString()}`,
  );
  return { plan, slots: plan.problem === "" ? (plan.response?.Slots ?? []) : [] };
}

/** Names no snapshot, so that the cluster refuses if the latest one is not the right one. */
function RestoreLatestDialog({ name, subject, onClose }: Names & { onClose: () => void }) {
  const { plan, slots } = useRestorePlan({ subject });
  const confirmed = slots.map(({ SnapshotID, NodeID }) => ({ SnapshotID, NodeID }));
  const isPlanned = slots.length > 0;
  return (
    <ActionDialog
      title={
        slots.length > 1
          ? `Restore every slot of ${name} from its latest snapshot?`
          : `Restore ${name} from its latest snapshot?`
      }
      label="Restore"
      tone="danger"
      {...(isPlanned ? { confirmName: name } : {})}
      action={isPlanned ? { do: "restore", subject, confirmed } : undefined}
      done={`Restoring ${name}`}
      onDone={() => scrollTo(0, 0)}
      onClose={onClose}
    >
      <Loaded result={plan} show={(preview) => <RestoreEffects preview={preview} />} />
    </ActionDialog>
  );
}

function RestoreDialog(props: Names & { snapshot: SnapshotInfo; onClose: () => void }) {
  const { name, subject, snapshot, onClose } = props;
  const isDump = snapshot.Kind === "dump";
  const [target, setTarget] = useState<"in-place" | "new">(isDump ? "new" : "in-place");
  const [newVolume, setNewVolume] = useState(`${name}_${shortId(snapshot.ID)}`);
  const isInPlace = target === "in-place";
  const {
    plan,
    slots: [planned],
  } = useRestorePlan(isInPlace ? { subject, snapshot: snapshot.ID } : undefined);
  const inPlace =
    planned &&
    ({ do: "restore", subject, snapshot: planned.SnapshotID, node: planned.NodeID } as const);
  const asNew =
    newVolume === ""
      ? undefined
      : ({ do: "restore", subject, snapshot: snapshot.ID, newVolume } as const);

  const described = `snapshot ${shortId(snapshot.ID)} (${timeText(Date.parse(snapshot.Time))})`;
  return (
    <ActionDialog
      title={`Restore ${name} from ${described}?`}
      label="Restore"
      tone={isInPlace ? "danger" : "primary"}
      {...(inPlace ? { confirmName: name } : {})}
      action={isInPlace ? inPlace : asNew}
      done={`Restoring ${described}`}
      onDone={() => scrollTo(0, 0)}
      onClose={onClose}
    >
      {snapshot.IsIncomplete ? (
        <Notice level="warning" title="This snapshot is incomplete">
          It lacks files that could not be read during the backup. They will be missing after the
          restore.
        </Notice>
      ) : null}
      <SelectField
        label="Destination"
        value={target}
        options={[
          ["in-place", "Replace the current data"],
          ["new", "A new volume"],
        ]}
        onChange={setTarget}
      />
      {isDump && !isInPlace ? (
        <p>
          This snapshot is a dump, which only the application can load. The new volume will contain
          it as a file; see <code>shoal help backups</code>.
        </p>
      ) : null}
      {isInPlace ? (
        <Loaded result={plan} show={(preview) => <RestoreEffects preview={preview} />} />
      ) : (
        <TextField
          label="Name of the new volume"
          hint="No task stops, and no existing data changes."
          value={newVolume}
          onChange={setNewVolume}
        />
      )}
    </ActionDialog>
  );
}

function RestoreEffects({ preview: { Slots, Tasks, OtherTasks } }: { preview: RestorePreview }) {
  const stopping = [
    ...Tasks.slice(0, TASKS_SHOWN_MAX),
    ...(Tasks.length > TASKS_SHOWN_MAX ? [`${Tasks.length - TASKS_SHOWN_MAX} more`] : []),
    ...(OtherTasks > 0 ? [`${plural(OtherTasks, "task")} outside your stacks`] : []),
  ];
  return (
    <ol>
      <li>
        {stopping.length === 0 ? (
          "No task is using the data, so none stops."
        ) : (
          <>
            These tasks stop until the restore has finished: <strong>{stopping.join(", ")}</strong>.
          </>
        )}
      </li>
      <li>
        The current content is saved as a snapshot of the kind before-restore. To undo the restore,
        restore that snapshot.
      </li>
      {Slots.map(({ Slot, SnapshotID, Volumes, Node, From, IsDump }) => (
        <li key={Slot}>
          All files in <strong>{`${Volumes.join(", ")} on ${Node}`}</strong>
          {IsDump
            ? ` are deleted, and the dump ${shortId(SnapshotID)} is then loaded with the service's load command.`
            : ` are replaced with those of snapshot ${shortId(SnapshotID)}.`}
          {From === undefined
            ? ""
            : ` Slot ${Slot} moves there from ${From}, whose copy is kept and marked as stale.`}
        </li>
      ))}
    </ol>
  );
}
