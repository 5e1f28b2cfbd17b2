/** The server's part of the service, task and job pages. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import type { ClusterApi } from "../../api-client.ts";
import type { ServiceAction } from "../messages/services.ts";
import { action, type Area, nameField, updateSpec } from "./area.ts";

type ServiceSpec = {
  Mode: { Replicated?: { Replicas?: number } };
  TaskTemplate: { ForceUpdate?: number; ContainerSpec?: { Image: string } };
};

function updateService(
  api: ClusterApi,
  id: string,
  change: (spec: ServiceSpec) => void,
  query = "",
) {
  return updateSpec(api, `/services/${encodeURIComponent(id)}`, change, query);
}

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
  },
  actions: {
    scale: action({ service: nameField, replicas: z.number().int().min(0) }, (api, input) =>
      updateService(api, input.service, ({ Mode }) => {
        if (!Mode.Replicated) {
          throw new ClusterError("invalid-argument", "Only replicated services can be scaled");
        }
        Mode.Replicated.Replicas = input.replicas;
      }),
    ),
    restart: action({ service: nameField }, (api, { service }) =>
      updateService(api, service, ({ TaskTemplate }) => {
        TaskTemplate.ForceUpdate = (TaskTemplate.ForceUpdate ?? 0) + 1;
      }),
    ),
    image: action({ service: nameField, image: nameField }, (api, { service, image }) =>
      updateService(api, service, ({ TaskTemplate }) => {
        if (TaskTemplate.ContainerSpec) TaskTemplate.ContainerSpec.Image = image;
      }),
    ),
    undo: action({ service: nameField }, (api, { service }) =>
      updateService(api, service, () => undefined, "&rollback=previous"),
    ),
  },
};
