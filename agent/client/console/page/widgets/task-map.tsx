/** @jsxImportSource hono/jsx/dom */
/** Shows where tasks run. The larger the cluster, the less detail each node gets. */
import { plural } from "../../../../../core/text.ts";
import type { OverviewNode, OverviewTask } from "../../../../specs/overview.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { nodeStatus, taskStatus } from "../../../../features/monitoring/health/status.ts";
import { alertOf, Badge, href, statusRank, store } from "../ui/index.ts";
import { compareNames } from "../../model/name-order.ts";

/** Up to this many nodes get a tile that names their tasks. Beyond that, a node is a small square. */
const TILES_MAX = 32;
const TASKS_PER_TILE = 12;

function levelOf({ level }: Status): string {
  return store.failure === "" ? level : "unknown";
}

export function TaskMap() {
  const nodes = [...store.nodes.values()].sort((a, b) => compareNames(a.name, b.name));
  const byNode = Map.groupBy(store.tasks.values(), ({ nodeId }) => nodeId);
  if (nodes.length > TILES_MAX) {
    return (
      <>
        <div class="squares">
          {nodes.map((node) => square(node, byNode.get(node.id)?.length ?? 0))}
        </div>
        <small>
          Each square is a node. A pale square has no tasks; point at a square for its name and
          state.
        </small>
      </>
    );
  }
  return (
    <div class="tiles">
      {nodes.map((node) => (
        <Tile key={node.id} node={node} tasks={byNode.get(node.id) ?? []} />
      ))}
    </div>
  );
}

function square(node: OverviewNode, taskCount: number) {
  const status = nodeStatus(node);
  const level = levelOf({ ...status, level: alertOf(node.id)?.severity ?? status.level });
  // Out of the tab order, because the Nodes page lists the same links 50 at a time.
  return (
    <a
      key={node.id}
      class={taskCount === 0 ? `${level} idle` : level}
      href={href("node", node.id)}
      title={`${node.name}: ${status.label}, ${plural(taskCount, "task")}`}
      tabindex={-1}
    />
  );
}

function Tile({ node, tasks }: { node: OverviewNode; tasks: readonly OverviewTask[] }) {
  const rated = tasks
    .map((task) => ({ task, status: taskStatus(task, node) }))
    .filter(({ status }) => status.level !== "inactive")
    .sort(
      (a, b) =>
        statusRank(a.status) - statusRank(b.status) || compareNames(a.task.name, b.task.name),
    );
  const hidden = rated.length - TASKS_PER_TILE;
  return (
    <div class="tile">
      <div class="tile-head">
        <a href={href("node", node.id)}>{node.name}</a>
        <small>{node.role}</small>
        <Badge {...nodeStatus(node)} />
      </div>
      <div class="chips">
        {rated.slice(0, TASKS_PER_TILE).map(({ task, status }) => (
          <a
            key={task.id}
            class={levelOf(status)}
            href={href("task", task.id)}
            title={`${task.name}: ${status.label}`}
          >
            {status.level === "healthy"
              ? task.name
              : `${task.name} (${status.label.toLowerCase()})`}
          </a>
        ))}
        {hidden > 0 ? (
          <a class="inactive" href={href("node", node.id, "tasks")}>{`${hidden} more`}</a>
        ) : null}
        {rated.length === 0 ? <small>No tasks</small> : null}
      </div>
    </div>
  );
}
