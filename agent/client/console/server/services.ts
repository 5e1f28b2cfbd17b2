/** The server's part of the service, task and job pages. */
import { z } from "zod";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import type { ClusterApi } from "../../api-client.ts";
import { forceUpdate, requireSafeScale, scaleTo, updateService } from "../../service-api.ts";
import type { ServiceAction } from "../messages/services.ts";
import { action, type Area, nameField, parseBody } from "./area.ts";
import {
  readEndedTasks,
  readJobRuns,
  readServiceDetails,
  readServiceRoutes,
  readTask,
  readTaskHistories,
} from "./service-details.ts";
import { resolveImage } from "./service-image.ts";

const HISTORIES_MAX = 16;
const versionField = z.number().int().min(0);
const imageField = z.string().trim().min(1).max(512);

export const SERVICES: Area<ServiceAction> = {
  routes: (pages, api) => {
    pages.get("/why/:ref", async (c) =>
      c.json((await api.json(`/shoal/v1/why/${encodeURIComponent(c.req.param("ref"))}`)) as object),
    );
    pages.get("/use/services/:id", async (c) => {
      const id = encodeURIComponent(c.req.param("id"));
      const nodes = (await api.json(`/shoal/v1/use?service=${id}`)) as NodeUsage[];
      return c.json({ tasks: nodes.flatMap(({ tasks }) => tasks) });
    });
    pages.get("/use/history", async (c) => {
      const ids = parseBody(z.array(nameField).max(HISTORIES_MAX), c.req.queries("task") ?? []);
      return c.json(await readTaskHistories(api, ids));
    });
    const get = (path: string, read: (api: ClusterApi, id: string) => Promise<object>) =>
      pages.get(path, async (c) => c.json(await read(api, c.req.param("id") ?? "")));
    get("/services/:id", readServiceDetails);
    get("/services/:id/routes", readServiceRoutes);
    get("/services/:id/tasks", readEndedTasks);
    get("/services/:id/runs", readJobRuns);
    get("/tasks/:id", readTask);
  },
  actions: {
    scale: action(
      { service: nameField, replicas: z.number().int().min(0), force: z.boolean().optional() },
      (api, input) =>
        updateService(api, input, (spec) => {
          if (!input.force)
            requireSafeScale(
              spec,
              input.replicas,
              'use "shoal scale --force", or Scale on the service\'s page',
            );
          scaleTo(input.replicas)(spec);
        }),
    ),
    restart: action({ service: nameField }, (api, input) => updateService(api, input, forceUpdate)),
    image: action({ service: nameField, image: imageField }, async (api, input) => {
      const image = await resolveImage(api, input.image);
      const result = await updateService(api, input, (spec) => image.apply(spec));
      const warnings = [...image.warnings, ...(result.warnings ?? [])];
      return warnings.length > 0 ? { warnings } : {};
    }),
    environment: action(
      { service: nameField, version: versionField, variables: z.array(z.string()) },
      (api, input) =>
        updateService(api, input, ({ TaskTemplate }) => {
          TaskTemplate.ContainerSpec.Env = input.variables;
        }),
    ),
    undo: action({ service: nameField, version: versionField.optional() }, (api, input) =>
      updateService(api, input, () => undefined, "&rollback=previous"),
    ),
    "remove-service": action({ service: nameField }, async (api, { service }) => {
      await api.json(`/services/${encodeURIComponent(service)}`, { method: "DELETE" });
    }),
  },
};
