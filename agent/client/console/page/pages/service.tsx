/** @jsxImportSource hono/jsx/dom */
/** The page of one service, with its state and actions. */
import { useState } from "hono/jsx/dom";
import type { OverviewService } from "../../../../specs/overview.ts";
import { serviceSeverity } from "../../severity.ts";
import { Events } from "./events.tsx";
import { Log } from "../widgets/log.tsx";
import type { TaskUsage } from "../../../../../net/rpc/methods.ts";
import { sumOf, taskUsageText } from "../../usage.ts";
import { ActionButton, ago, Facts, Mark, may, Running, useEvery, useFirst } from "../ui/parts.tsx";
import { updateText } from "./services.tsx";
import { store } from "../ui/store.ts";
import { TaskList } from "./tasks.tsx";
import { Batches } from "../widgets/update.tsx";
import { Why } from "../widgets/why.tsx";

const TASKS_SHOWN = 50;
const USAGE_PERIOD_MS = 5_000;
const LOG_LINES = 200;

export function ServicePage({ id }: { id: string }) {
  const service = store.services.get(id);
  const tasks = [...store.tasks.values()]
    .filter(({ serviceId }) => serviceId === id)
    .toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
  const [shown, more] = useFirst(tasks, TASKS_SHOWN);
  const { response } = useEvery<{ tasks: TaskUsage[] }>(`use/services/${id}`, USAGE_PERIOD_MS);
  if (!service) return <p>This service no longer exists.</p>;
  const usage = sumOf(response?.tasks ?? [], service.running);
  const { name, image, mode, ports, stack, failures, canUndo } = service;
  return (
    <section>
      <h1>
        <Mark severity={serviceSeverity(service)} /> {name}
      </h1>
      <Facts
        facts={[
          ["Running", <Running service={service} />],
          ["Image", image],
          ["Mode", mode],
          ["Ports", ports.join(" ") || "none"],
          [
            "Stack",
            stack === undefined ? (
              "none"
            ) : (
              <a href={`#stack/${encodeURIComponent(stack)}`}>{stack}</a>
            ),
          ],
          ["Update", updateText(service) || "none in progress"],
          ["Usage", usage ? taskUsageText(usage) : response ? "metrics unavailable" : "…"],
        ]}
      />
      {serviceSeverity(service) === "good" ? null : (
        <Why id={id} state={`${service.running} ${failures[0]?.taskId}`} />
      )}
      {may("run") ? <ServiceForm service={service} /> : null}
      <p class="links">
        <ActionButton
          label="Restart"
          confirmation="Replace all tasks in a rolling update?"
          action={{ do: "restart", service: id }}
        />
        {canUndo ? (
          <ActionButton
            label="Roll back"
            confirmation={`Roll ${name} back to its previous spec?`}
            action={{ do: "undo", service: id }}
          />
        ) : null}
      </p>
      <Batches update={service.update} />
      <h2>Tasks</h2>
      <TaskList tasks={shown} uses={response?.tasks ?? []} />
      {more}
      {failures.length === 0 ? null : (
        <>
          <h2>Failures</h2>
          <ul class="rows">
            {failures.map((failure) => (
              <li key={failure.taskId}>
                <Mark severity="bad" />
                <a href={`#task/${failure.taskId}`}>{failure.name}</a>
                <span>{failure.error}</span>
                <span class="quiet">{`${failure.node}, ${ago(failure.atMs)} ago`}</span>
              </li>
            ))}
          </ul>
        </>
      )}
      <h2>Events</h2>
      <Events about={id} state={`${service.running} ${image} ${failures[0]?.taskId}`} />
      <h2>Log</h2>
      <Log kind="services" id={id} tail={LOG_LINES} follow={true} />
    </section>
  );
}

/** Form fields that change the replica count and the image. */
function ServiceForm({ service }: { service: OverviewService }) {
  const [replicas, setReplicas] = useState(String(service.wanted));
  const [image, setImage] = useState(service.image);
  const count = Number(replicas);
  const isCount = /^\d{1,6}$/.test(replicas);
  return (
    <div class="steer">
      {service.mode === "replicated" ? (
        <p>
          <label>
            {"Tasks "}
            <input
              inputmode="numeric"
              size={5}
              value={replicas}
              onInput={(event: Event) => setReplicas((event.target as HTMLInputElement).value)}
            />
          </label>
          {isCount && count !== service.wanted ? (
            <ActionButton
              label="Scale"
              confirmation={`Scale from ${service.wanted} to ${count} tasks?${count === 0 ? " This stops the service." : ""}`}
              action={{ do: "scale", service: service.id, replicas: count }}
            />
          ) : null}
        </p>
      ) : null}
      {may("steer") ? (
        <p>
          <label>
            {"Image "}
            <input
              size={30}
              value={image}
              onInput={(event: Event) => setImage((event.target as HTMLInputElement).value)}
            />
          </label>
          {image !== service.image && image !== "" ? (
            <ActionButton
              label="Update"
              confirmation={`Update ${service.name} to ${image}, using its update settings?`}
              action={{ do: "image", service: service.id, image }}
            />
          ) : null}
        </p>
      ) : null}
    </div>
  );
}
