/** @jsxImportSource hono/jsx/dom */
/** Backups, restores, moves and deletions. The cluster holds their state, so their progress survives a page reload. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { capitalize } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type { OperationInfo } from "../../../../specs/volumes.ts";
import { operationStatusText, progressText } from "../../../volume-text.ts";
import {
  ActionDialog,
  Badge,
  Card,
  DialogButton,
  durationText,
  Empty,
  Loaded,
  Meter,
  Notice,
  type Result,
  statusRank,
  Table,
  useEvery,
} from "../ui/index.ts";
import { ApiTime, None } from "./resource-links.tsx";

const IDLE_POLL_MS = 5_000;
const BUSY_POLL_MS = 1_000;
const OUTCOME_SHOWN_MS = 10 * 60_000;
const RUNNING_SHOWN_MAX = 5;
const VOLUME_KINDS = new Set([
  "backup",
  "cluster-backup",
  "restore",
  "verify",
  "move",
  "removal",
  "repository-check",
]);

export type Operations = Result<OperationInfo[]> & {
  /** Changes when an operation ends, so that a page can reload the data that the operation has changed. */
  lastEnded: string;
};

/** Polls the operations that `isWanted` selects, and returns them newest first. */
export function useOperations(
  isWanted: (operation: OperationInfo) => boolean = () => true,
): Operations {
  const [periodMs, setPeriodMs] = useState(IDLE_POLL_MS);
  const { response: all, problem } = useEvery<OperationInfo[]>("operations", periodMs);
  const response = all
    ?.filter((operation) => VOLUME_KINDS.has(operation.Kind) && isWanted(operation))
    .toReversed();
  const isBusy = response?.some(isRunning) === true;
  useLayoutEffect(() => setPeriodMs(isBusy ? BUSY_POLL_MS : IDLE_POLL_MS), [isBusy]);
  // Operations that had ended before the page was opened must not cause a reload.
  const [first] = useState<{ endedAt?: string }>({});
  const endedAt = response?.reduce(
    (last, one) => (!isRunning(one) && one.UpdatedAt > last ? one.UpdatedAt : last),
    "",
  );
  if (endedAt !== undefined) first.endedAt ??= endedAt;
  return {
    ...(response && { response }),
    problem,
    lastEnded: endedAt === first.endedAt ? "" : (endedAt ?? ""),
  };
}

const isRunning = ({ State }: OperationInfo) => State === "running";

function operationStatus({ State, IsCancelled }: OperationInfo): Status {
  if (State === "running")
    return { level: "progress", label: IsCancelled ? "Cancelling" : "Running" };
  if (State === "done") return { level: "healthy", label: "Done" };
  return IsCancelled
    ? { level: "warning", label: "Cancelled" }
    : { level: "critical", label: "Failed" };
}

/** Shows a card for each running operation. */
export function RunningOperations({ operations }: { operations: Operations }) {
  const running = (operations.response ?? []).filter(isRunning).slice(0, RUNNING_SHOWN_MAX);
  return (
    <>
      {running.map((operation) => {
        const { ID, Title, Message, Progress } = operation;
        const text = progressText(operation)?.slice(1, -1) ?? "";
        return (
          <Card key={ID} title={capitalize(Title)} actions={<CancelButton operation={operation} />}>
            <p role="status">
              <Badge {...operationStatus(operation)} />{" "}
              {Progress?.TotalBytes ? Message : operationStatusText(operation)}
            </p>
            {Progress?.TotalBytes ? (
              <Meter share={Progress.DoneBytes / Progress.TotalBytes} text={text} isProgress />
            ) : null}
          </Card>
        );
      })}
    </>
  );
}

/** Shows the latest outcome for a while. A scheduled backup that succeeds is not news, and must not hide a restore. */
export function RecentOutcome({ operations }: { operations: Operations }) {
  const operation = operations.response?.find(
    ({ Kind, State, By }) => Kind !== "backup" || By !== undefined || State === "failed",
  );
  if (!operation || isRunning(operation)) return null;
  const { Title, Message, UpdatedAt } = operation;
  if (Date.now() - Date.parse(UpdatedAt) > OUTCOME_SHOWN_MS) return null;
  const { level, label } = operationStatus(operation);
  return (
    <Notice
      level={level === "healthy" || level === "warning" ? level : "critical"}
      title={`${label}: ${Title}`}
    >
      {Message} · <ApiTime time={UpdatedAt} />
    </Notice>
  );
}

function CancelButton({
  operation: { ID, Kind, Title, IsCancelled },
}: {
  operation: OperationInfo;
}) {
  if (IsCancelled || Kind === "removal") return null;
  return (
    <DialogButton
      label="Cancel operation"
      role="steer"
      dialog={(close) => (
        <ActionDialog
          title={`Cancel the operation to ${Title}?`}
          label="Stop the operation"
          tone="danger"
          action={{ do: "cancel-operation", id: ID }}
          done={`Stopping the operation to ${Title}`}
          onClose={close}
        >
          <p>
            {Kind === "restore"
              ? "If the restore has begun to write, the volume is marked as incomplete, and its tasks wait until a restore succeeds. Otherwise the tasks restart on their old data."
              : "The operation cleans up, and any task that it has stopped starts again."}
          </p>
        </ActionDialog>
      )}
    />
  );
}

const durationOf = (operation: OperationInfo) =>
  (isRunning(operation) ? Date.now() : Date.parse(operation.UpdatedAt)) -
  Date.parse(operation.CreatedAt);

export function OperationsCard({ operations }: { operations: Operations }) {
  return (
    <Card title="Operations">
      <Loaded
        result={operations}
        show={(rows) => (
          <Table
            label="operations"
            rows={rows}
            id={({ ID }) => ID}
            search={(row) =>
              `${row.Title} ${operationStatus(row).label} ${row.Message} ${row.By ?? ""}`
            }
            pageSize={10}
            empty={
              <Empty title="No operations">
                The cluster keeps the last 100 backups, restores, moves and deletions of each kind.
              </Empty>
            }
            columns={[
              {
                title: "Operation",
                type: "text",
                value: ({ Title }) => Title,
                cell: (row) => (
                  <>
                    {capitalize(row.Title)}
                    <p class="quiet">{operationStatusText(row)}</p>
                  </>
                ),
              },
              {
                title: "Status",
                value: (row) => statusRank(operationStatus(row)),
                cell: (row) => <Badge {...operationStatus(row)} />,
              },
              {
                title: "Started",
                isMinor: true,
                value: ({ CreatedAt }) => CreatedAt,
                cell: ({ CreatedAt }) => <ApiTime time={CreatedAt} />,
              },
              {
                title: "Duration",
                type: "number",
                isMinor: true,
                value: durationOf,
                cell: (row) => durationText(durationOf(row)),
              },
              {
                title: "User",
                isMinor: true,
                value: ({ By }) => By,
                cell: ({ By }) => By ?? <None />,
              },
            ]}
          />
        )}
      />
    </Card>
  );
}
