/** @jsxImportSource hono/jsx/dom */
/** The buttons on a node's page, and the dialogs that explain their consequences. */
import { useState } from "hono/jsx/dom";
import type { OverviewNode, OverviewTask } from "../../../../specs/overview.ts";
import type { NodeImpact } from "../../messages/nodes.ts";
import {
  type Consequence,
  drainSummary,
  drainWarnings,
  quorumAfter,
  residentsOf,
} from "../../model/node-changes.ts";
import {
  ActionButton,
  ActionDialog,
  Button,
  Checkbox,
  DialogButton,
  KeyValueEditor,
  Loaded,
  navigate,
  Notice,
  type Pair,
  pairsProblem,
  type Result,
  session,
  store,
  useResponse,
} from "../ui/index.ts";

const ITEMS_SHOWN = 10;

export type NodeProps = { node: OverviewNode; tasks: readonly OverviewTask[] };
type DialogProps = NodeProps & { onClose: () => void };

export function NodeActions({ node, tasks }: NodeProps) {
  // The cluster rejects every change to a node from a stack-scoped user.
  if (session.stacks) return null;
  const { id, name, availability, role } = node;
  // Each button has a key, so that an open dialog does not pass to another button when the node changes.
  const opener = (label: string, Content: typeof DrainDialog, tone?: "danger") => (
    <DialogButton
      key={label}
      label={label}
      role="steer"
      tone={tone}
      dialog={(close) => <Content node={node} tasks={tasks} onClose={close} />}
    />
  );
  return (
    <>
      {availability === "active" ? null : (
        <ActionButton
          key="Activate"
          role="steer"
          label="Activate"
          tone="primary"
          title={`Activate ${name}?`}
          action={{ do: "availability", node: id, to: "active" }}
          done={`Activated ${name}`}
        >
          <p>New tasks can be scheduled on the node, and its global and stateful tasks run.</p>
          <p>
            Tasks that run on other nodes stay there. Use <code>shoal rebalance</code> to spread
            them.
          </p>
        </ActionButton>
      )}
      {opener("Edit labels", LabelsDialog)}
      {availability === "pause" ? null : (
        <ActionButton
          key="Pause"
          role="steer"
          label="Pause"
          title={`Pause ${name}?`}
          action={{ do: "availability", node: id, to: "pause" }}
          done={`Paused ${name}`}
        >
          <p>Running tasks stay on the node, but it gets no new tasks until it is activated.</p>
        </ActionButton>
      )}
      {availability === "drain" ? null : opener("Drain", DrainDialog)}
      {role === "worker" ? opener("Promote", PromoteDialog) : opener("Demote", DemoteDialog)}
      {opener("Remove", RemoveDialog, "danger")}
    </>
  );
}

function useImpact({ id }: OverviewNode): Result<NodeImpact> {
  return useResponse<NodeImpact>(`nodes/${encodeURIComponent(id)}/impact`);
}

function isLoading({ response, problem }: Result<NodeImpact>): boolean {
  return response === undefined && problem === "";
}

function Warnings({ warnings }: { warnings: readonly Consequence[] }) {
  return (
    <>
      {warnings
        .filter(({ items }) => items.length > 0)
        .map(({ title, items }) => (
          <Notice key={title} level="warning" title={title}>
            <ul>
              {items.slice(0, ITEMS_SHOWN).map((item) => (
                <li key={item}>{item}</li>
              ))}
              {items.length <= ITEMS_SHOWN ? null : (
                <li>{`and ${items.length - ITEMS_SHOWN} more`}</li>
              )}
            </ul>
          </Notice>
        ))}
    </>
  );
}

function Unchecked({ what, problem }: { what: string; problem: string | undefined }) {
  return problem === undefined ? null : <Notice title={`Not checked: ${what}`}>{problem}</Notice>;
}

function DrainDialog({ node, tasks, onClose }: DialogProps) {
  const impact = useImpact(node);
  const residents = residentsOf(tasks, store.services);
  const checks = ({ stranded, limitedServiceIds, problem }: NodeImpact) => {
    const limited = new Set(limitedServiceIds);
    const warnings = [
      { title: "These tasks cannot be replaced", items: stranded },
      {
        title: "The drain waits while these services are at their shoal.max-unavailable limit",
        items: residents.flatMap(({ service }) => (limited.has(service.id) ? [service.name] : [])),
      },
    ];
    return (
      <>
        <Warnings warnings={warnings} />
        <Unchecked what="whether other nodes can run the tasks" problem={problem} />
      </>
    );
  };
  return (
    <ActionDialog
      title={`Drain ${node.name}?`}
      label="Drain"
      action={isLoading(impact) ? undefined : { do: "availability", node: node.id, to: "drain" }}
      done={`Draining ${node.name}`}
      onClose={onClose}
    >
      <p>{drainSummary(residents)}</p>
      <Warnings warnings={drainWarnings(residents)} />
      <Loaded result={impact} show={checks} />
    </ActionDialog>
  );
}

function otherManagers({ id }: OverviewNode) {
  return store.cluster?.managers.filter(({ nodeId }) => nodeId !== id) ?? [];
}

function PromoteDialog({ node, onClose }: DialogProps) {
  const isReachable = node.state === "ready";
  const { level, text } = quorumAfter([...otherManagers(node), { isReachable: true }]);
  return (
    <ActionDialog
      title={`Promote ${node.name} to manager?`}
      label="Promote"
      action={{ do: "role", node: node.id, to: "manager" }}
      done={`Promoting ${node.name}`}
      onClose={onClose}
    >
      <p>The node gets a Raft vote and a copy of the cluster's state, including its secrets.</p>
      <Notice level={level}>{text}</Notice>
      {isReachable ? null : (
        <Notice level="warning">The node is not ready. It gets its vote when it returns.</Notice>
      )}
    </ActionDialog>
  );
}

function DemoteDialog({ node, onClose }: DialogProps) {
  const impact = useImpact(node);
  const { level, text } = quorumAfter(otherManagers(node));
  const isLeader = store.cluster?.managers.some((each) => each.nodeId === node.id && each.isLeader);
  return (
    <ActionDialog
      title={`Demote ${node.name} to worker?`}
      label="Demote"
      action={isLoading(impact) ? undefined : { do: "role", node: node.id, to: "worker" }}
      done={`Demoting ${node.name}`}
      onClose={onClose}
    >
      <p>
        The node loses its Raft vote. Its tasks keep running, unless they are constrained to
        managers.{isLeader ? " It is the leader, so another manager takes over." : ""}
      </p>
      <Notice level={level}>{text}</Notice>
      {impact.response?.isLocal ? (
        <Notice level="warning" title="The console is connected to this node">
          It will be disconnected. Run <code>shoal ui</code> against another manager afterwards.
        </Notice>
      ) : null}
    </ActionDialog>
  );
}

function pairsOf(labels: Record<string, string>): Pair[] {
  return Object.entries(labels)
    .map(([key, value]) => ({ key, value }))
    .toSorted((a, b) => (a.key < b.key ? -1 : 1));
}

function isSame(a: Record<string, string>, b: Record<string, string>): boolean {
  return JSON.stringify(pairsOf(a)) === JSON.stringify(pairsOf(b));
}

function LabelsDialog({ node, onClose }: DialogProps) {
  const startFrom = (before: Record<string, string>) => {
    const existing = pairsOf(before);
    return { before, pairs: existing.length > 0 ? existing : [{ key: "", value: "" }] };
  };
  const [{ before, pairs }, setForm] = useState(() => startFrom(node.labels));
  const labels = Object.fromEntries(
    pairs.filter(({ key }) => key !== "").map(({ key, value }) => [key, value]),
  );
  // The second comparison keeps the user's own change from looking like a conflict while it is being saved.
  const isOutdated = !isSame(before, node.labels) && !isSame(labels, node.labels);
  const isReady = pairsProblem(pairs) === undefined && !isSame(before, labels) && !isOutdated;
  return (
    <ActionDialog
      title={`Labels of ${node.name}`}
      label="Save"
      action={isReady ? { do: "node-labels", node: node.id, before, labels } : undefined}
      done={`Saved the labels of ${node.name}`}
      onClose={onClose}
    >
      <p>
        Changing a label can move tasks. A task whose placement constraints no longer match this
        node is stopped, and a task that starts on another node does not take its volumes along.
      </p>
      <KeyValueEditor
        noun="label"
        pairs={pairs}
        onChange={(edited) => setForm({ before, pairs: edited })}
      />
      {isOutdated ? (
        <Notice level="warning" title="Someone else has changed the labels">
          <p>Load the current labels, which discards your edits, and repeat your change.</p>
          <Button label="Load current labels" onClick={() => setForm(startFrom(node.labels))} />
        </Notice>
      ) : null}
    </ActionDialog>
  );
}

function RemoveDialog({ node, onClose }: DialogProps) {
  const { id, name, role, state, isEngineDown } = node;
  const impact = useImpact(node);
  const [isForced, setForced] = useState(false);
  const isUp = state === "ready" || isEngineDown === true;
  const checks = ({ slotsWithData, otherData, problem }: NodeImpact) => (
    <>
      <Warnings
        warnings={[
          { title: "These replicas start on other nodes with empty volumes", items: slotsWithData },
          { title: "This data also stays behind on the host", items: otherData },
        ]}
      />
      <Unchecked what="which data is on the node" problem={problem} />
    </>
  );
  return (
    <ActionDialog
      title={`Remove ${name} from the cluster?`}
      label="Remove"
      tone="danger"
      confirmName={name}
      action={isLoading(impact) ? undefined : { do: "remove-node", node: id, force: isForced }}
      done={`Removed ${name}`}
      onDone={() => navigate("nodes")}
      onClose={onClose}
    >
      <p>
        Its tasks, including stateful tasks, are rescheduled without their local data, and the host
        must join again to return. To move the data first, use <code>shoal node retire</code>.
      </p>
      {role === "manager" ? (
        <Notice level="warning">A manager cannot be removed. Demote it first.</Notice>
      ) : null}
      <Loaded result={impact} show={checks} />
      {isUp && role === "worker" ? (
        <Checkbox
          label="Force the removal, although the node is still up"
          isChecked={isForced}
          onChange={setForced}
        />
      ) : null}
    </ActionDialog>
  );
}
