/**
 * GET /shoal/v1/journal: what has happened in the cluster (../../event-log), as this manager has applied it; and
 * /shoal/v1/journal/at/<time>: what the cluster was like then, as far as that tells.
 */
import { Hono } from "hono";
import { ClusterError } from "../../../core/errors.ts";
import type { JournalEntry } from "../../event-log/entry.ts";
import { lastingFacts, type NowObject, type PastCluster, pastOf } from "../../event-log/history.ts";
import { describeNode, describeService } from "../../manager/cluster-events.ts";
import { currentCaller } from "../request/caller.ts";
import type { ApiContext } from "./context.ts";
import { isOwnEntry, isOwnService } from "../authz/stack-scope.ts";
import { parseTime } from "./events.ts";

/** How many entries an answer has at most: the newest ones of those that were asked for. */
const ENTRIES_MAX = 5_000;
const SINCE_DEFAULT = "24h";

export function journalRoutes({ ports }: ApiContext): Hono {
  const app = new Hono();
  const time = (name: string, text: string) => {
    const atMs = parseTime(text, ports.nowMs());
    if (atMs !== undefined) return atMs;
    throw new ClusterError(
      "invalid-argument",
      `Cannot read ${name} "${text}": give a date, seconds since 1970, or a time before now such as 90m`,
    );
  };
  /** Without what is of other stacks than the caller's. */
  const own = async (written: JournalEntry[]) => {
    if (!currentCaller()?.stacks) return written;
    return ports.read((view) => written.filter((entry) => isOwnEntry(view, entry)));
  };

  app.get("/", async (c) => {
    const sinceMs = time("since", c.req.query("since") || SINCE_DEFAULT);
    const until = c.req.query("until");
    const untilMs = until ? time("until", until) : Number.POSITIVE_INFINITY;
    const about = c.req.query("about") || undefined;
    const entries = await own(await ports.journal({ sinceMs, untilMs }));
    const wanted = entries.filter(
      ({ id, name }) =>
        about === undefined || id === about || name === about || name.startsWith(`${about}.`),
    );
    return c.json(wanted.slice(-ENTRIES_MAX));
  });

  app.get("/at/:time", async (c) => {
    const atMs = time("the time", c.req.param("time"));
    const written = await ports.journal({ sinceMs: 0, untilMs: Number.POSITIVE_INFINITY });
    const entries = await own(written);
    const { nodes, services } = await ports.read((view) => ({
      nodes: view.nodes().map((node) => nowObject(node.id, describeNode(node))),
      services: view
        .services()
        .filter(isOwnService)
        .map((service) => nowObject(service.id, describeService(service))),
    }));
    // Of all: that nothing of theirs has changed is known, too.
    const [first] = written;
    return c.json({
      atMs,
      ...(first ? { beginMs: first.atMs } : {}),
      nodes: pastOf("node", atMs, { entries, now: nodes }),
      services: pastOf("service", atMs, { entries, now: services }),
    } satisfies PastCluster);
  });
  return app;
}

function nowObject(id: string, { name, told }: ReturnType<typeof describeNode>): NowObject {
  return { id, name: name || id, facts: lastingFacts(told) };
}
