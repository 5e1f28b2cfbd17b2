/** @jsxImportSource hono/jsx/dom */
/** One service: how it is, and what can be done with it. */
import { useState } from "hono/jsx/dom";
import type { PictureService } from "../../../specs/overview.ts";
import { serviceSeverity } from "../severity.ts";
import { Events } from "./events.tsx";
import { Log } from "./log.tsx";
import type { TaskUse } from "../../../../net/rpc/methods.ts";
import { sumOf, taskUseText } from "../usage.ts";
import { Act, ago, Facts, Mark, may, Running, useEvery, useFirst } from "./parts.tsx";
import { updateText } from "./services.tsx";
import { store } from "./store.ts";
import { TaskList } from "./tasks.tsx";
import { Batches } from "./update.tsx";
import { Why } from "./why.tsx";

const TASKS_SHOWN = 50;
const USE_PERIOD_MS = 5_000;
const LOG_LINES = 200;

export function ServicePage({ id }: { id: string }) {
  const service = store.services.get(id);
  const tasks = [...store.tasks.values()]
    .filter(({ serviceId }) => serviceId === id)
    .toSorted((one, other) => one.name.localeCompare(other.name, undefined, { numeric: true }));
  const [shown, more] = useFirst(tasks, TASKS_SHOWN);
  const { answer } = useEvery<{ tasks: TaskUse[] }>(`use/services/${id}`, USE_PERIOD_MS);
  if (!service) return <p>There is no such service any more.</p>;
  const use = sumOf(answer?.tasks ?? [], service.running);
  const { name, image, mode, ports, stack, failures, canUndo } = service;
  return (
    <section>
      <h1>
        <Mark severity={serviceSeverity(service)} /> {name}
      </h1>
      <Facts
        facts={[
          ["Runs", <Running service={service} />],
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
          ["Update", updateText(service) || "none under way"],
          ["Uses", use ? taskUseText(use) : answer ? "not told by all of its hosts" : "…"],
        ]}
      />
      {serviceSeverity(service) === "good" ? null : (
        <Why id={id} state={`${service.running} ${failures[0]?.taskId}`} />
      )}
      {may("run") ? <Steer service={service} /> : null}
      <p class="links">
        <Act
          label="Restart"
          sure="Its tasks are replaced one after the other, as by an update."
          action={{ do: "restart", service: id }}
        />
        {canUndo ? (
          <Act
            label="Undo the last change"
            sure={`${name} goes back to the spec before this one.`}
            action={{ do: "undo", service: id }}
          />
        ) : null}
      </p>
      <Batches update={service.update} />
      <h2>Tasks</h2>
      <TaskList tasks={shown} uses={answer?.tasks ?? []} />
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
      <h2>What has happened</h2>
      <Events about={id} state={`${service.running} ${image} ${failures[0]?.taskId}`} />
      <h2>Log</h2>
      <Log kind="services" id={id} tail={LOG_LINES} follow={true} />
    </section>
  );
}

/** Another number of tasks, or another image. */
function Steer({ service }: { service: PictureService }) {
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
            <Act
              label="Scale"
              sure={`From ${service.wanted} to ${count} tasks.${count === 0 ? " Nothing of it runs then." : ""}`}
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
            <Act
              label="Update"
              sure={`${service.name} gets ${image}, by its update settings.`}
              action={{ do: "image", service: service.id, image }}
            />
          ) : null}
        </p>
      ) : null}
    </div>
  );
}
