/** Cluster images through the TLS API: names, services, stacks and scopes. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import type { ImageInfo } from "../../../agent/api/routes/images/images.ts";
import { digestOf } from "../../../agent/features/images/store/manifest.ts";
import { expiredImages } from "../../../agent/specs/images/retention.ts";
import { pushImage } from "../../../agent/client/push/push-image.ts";
import { imageMatcher, neededReferences } from "../../../agent/specs/images/needed-images.ts";
import { ClusterError } from "../../../core/errors.ts";
import { engineNameOf } from "../../../core/objects/image.ts";
import { nodeFit } from "../../../core/placement/node-fit.ts";
import {
  inChunks,
  inspect,
  makeImage,
  randomLayer,
  saved,
  type TestImage,
} from "../features/images/store/archives.ts";
import { type AuthzCluster, labelsOf, stackBody, startAuthzCluster } from "./authz-cluster.ts";
import { requireBackupImage } from "../../../agent/features/volumes/backups/access.ts";
import { makeNode } from "./fake-ports.ts";
import { serviceSpec } from "./lab.ts";
import { failureOf } from "../../net/rpc/identities.ts";

const SHOP = "steer-shop";
let authz: AuthzCluster;
beforeEach(async () => {
  authz = await startAuthzCluster();
});
afterEach(() => authz.stop());

const rows = () => authz.cluster.ports.rows;
const call: AuthzCluster["call"] = (...args) => authz.applying(() => authz.call(...args));
const newImage = (fields: object = {}) => makeImage([randomLayer(2_000)], fields);
const imageOf = (service: string) =>
  rows().serviceByName(service)?.spec.TaskTemplate.ContainerSpec.Image;
const digestIn = (reference: string) => reference.split("@")[1] ?? "";
const lookups = () => authz.effects.filter((effect) => effect.includes("/distribution/"));

function push(user: string, name: string, stack?: string, image: TestImage = newImage()) {
  const request = async (
    path: string,
    { method = "GET", body }: { method?: string; body?: unknown } = {},
  ) => {
    const { status, text } = await call(user, method, path, body);
    if (status !== 200) throw new ClusterError("docker", text, { details: { status } });
    return new Response(text);
  };
  const [archive, progress] = [() => inChunks(saved(image)), { update: () => {} }];
  return pushImage(
    { request },
    { name, archive, progress, ...(stack === undefined ? {} : { stack }) },
  );
}

function create(user: string, Name: string, Image: string, Placement: object = {}) {
  const Labels = labelsOf(Name.split("_")[0] ?? "");
  return call(
    user,
    "POST",
    "/services/create",
    serviceSpec({ Name, Labels, TaskTemplate: { ContainerSpec: { Image }, Placement } }),
  );
}

/** Resolves the name as the Docker CLI does. */
async function pinned(user: string, name: string): Promise<string> {
  const { text } = await call(user, "GET", `/distribution/${name}/json`);
  return `${name}@${(JSON.parse(text) as { Descriptor: { digest: string } }).Descriptor.digest}`;
}

const deploy = (user: string, text: string, fields: object = {}, path = "") =>
  call(user, path === "" ? "PUT" : "POST", `/shoal/v1/stacks/shop${path}`, {
    ...stackBody(text),
    ResolveImage: "always",
    ...fields,
  });

test("a compressible layer is sent compressed", async () => {
  const { bytesSent } = await push("all", "web", undefined, makeImage([Buffer.alloc(3e6, "text")]));
  expect(bytesSent).toBeLessThan(10_000);
});

test("a stack's image hides the shared one only for that stack, and no registry is asked", async () => {
  const [shared, own] = [await push("all", "nginx"), await push(SHOP, "nginx", "shop")];
  for (const owner of ["shop", "bank", "loner"]) {
    await create("all", `${owner}_a`, await pinned("all", "nginx:latest"));
    await create("all", `${owner}_b`, "docker.io/library/nginx");
    const { reference } = owner === "shop" ? own : shared;
    expect([imageOf(`${owner}_a`), imageOf(`${owner}_b`)]).toEqual([reference, reference]);
  }
  expect((await call("all", "GET", "/distribution/shoal.internal/amd64/other/json")).status).toBe(
    404,
  );
  expect((await create("all", "loner_c", "shoal.internal/amd64/other")).text).toContain(
    "does not store",
  );
  expect(lookups()).toEqual([]);
});

test("another stack's service gets the registry's image, even if the pushed tag moves meanwhile", async () => {
  await push(SHOP, "nginx", "shop");
  const image = await pinned("all", "nginx:latest");
  await create("all", "bank_a", image);
  await push(SHOP, "nginx", "shop");
  await create("all", "bank_b", image);
  expect([imageOf("bank_a"), imageOf("bank_b")]).toEqual(["nginx:latest", "nginx:latest"]);
  expect(lookups()).toHaveLength(2);
});

test("scaling does not switch a service to an image that was pushed since", async () => {
  await create("all", "loner_a", "nginx");
  await push("all", "nginx");
  const service = rows().serviceByName("loner_a");
  const spec = { ...service?.spec, Mode: { Replicated: { Replicas: 3 } } };
  expect(
    (await call("run", "POST", `/services/loner_a/update?version=${service?.version}`, spec))
      .status,
  ).toBe(200);
  expect(imageOf("loner_a")).toBe("nginx");
});

test("a scoped user cannot push, list, run or remove outside the stack", async () => {
  const secret = newImage();
  const { reference } = await push("all", "app", "bank", secret);
  await push("all", "shared");
  expect((await failureOf(push(SHOP, "app", "bank"))).message).toMatch("cannot access stack bank");
  expect((await failureOf(push(SHOP, "app"))).message).toMatch("--stack");
  const listed = JSON.parse((await call(SHOP, "GET", "/shoal/v1/images")).text) as ImageInfo[];
  expect(listed.flatMap(({ Tags }) => Tags).toSorted()).toEqual([
    "shared:latest",
    "shop_image:latest",
  ]);
  const { ID } = inspect(secret);
  for (const name of [
    reference,
    engineNameOf(reference) ?? "",
    `x@${digestIn(reference)}`,
    ID,
    ID.slice(0, 15),
  ]) {
    expect((await create(SHOP, "shop_a", name)).text, name).toMatch(
      /not in your stacks|does not store/,
    );
  }
  const file = "services: {app: {image: app}}";
  expect((await deploy(SHOP, file, { BuiltImages: { app: reference } }, "/plan")).text).toContain(
    "does not store",
  );
  expect((await deploy(SHOP, `services: {app: {image: "${reference}"}}`)).status).toBe(403);
  expect((await call(SHOP, "DELETE", `/shoal/v1/images?name=${digestIn(reference)}`)).status).toBe(
    404,
  );
  expect((await call(SHOP, "DELETE", "/shoal/v1/images?name=shared")).status).toBe(403);
});

test("a backup runs its stack's image or a shared one, and keeps that image's name", async () => {
  const image = newImage();
  const [shared, own, foreign] = [
    await push("all", "restic"),
    await push(SHOP, "restic", "shop", image),
    await push("all", "tools", "bank"),
  ];
  await push(SHOP, "alias", "shop", image);
  const resolve = (name: string, stack?: string) => requireBackupImage(rows(), name, stack);
  expect(digestIn(resolve("docker.io/library/restic", "shop"))).toBe(digestIn(own.reference));
  expect(digestIn(resolve("restic:latest", "bank"))).toBe(digestIn(shared.reference));
  expect(digestIn(resolve(shared.reference))).toBe(digestIn(shared.reference));
  expect(resolve("tools", "shop")).toBe("tools");
  expect(() => resolve(foreign.reference, "shop")).toThrow("does not store");

  const file = (name: string) => `
services:
  db:
    image: db
    volumes: ["data:/data"]
    deploy:
      labels:
        shoal.backup.repository: s3:https://s3.invalid/b
        shoal.backup.password-secret: shop_password
        shoal.backup.credentials-secret: shop_s3
        shoal.backup.image: ${name}
volumes: {data: {}}`;
  const options = { ResolveImage: "never" };
  expect((await deploy(SHOP, file(foreign.reference), options)).text).toContain(
    "not in your stacks",
  );
  expect(await deploy(SHOP, file("restic"), options)).toMatchObject({ status: 200 });
  const remove = async (name: string) =>
    (await call(SHOP, "DELETE", `/shoal/v1/images?name=${name}`)).text;
  expect(await remove("restic")).toContain("service shop_db");
  expect(await remove("alias")).toContain("Untagged");
});

test("a scoped user must upload a layer that only other stacks have", async () => {
  const [layer, common] = [randomLayer(2_000), randomLayer(2_000)];
  const image = makeImage([common, layer]);
  await push("all", "base", undefined, makeImage([common]));
  await push("all", "app", "bank", image);
  const claim = { Name: "app", Stack: "shop", ...inspect(image) };
  const missing = async (body: object) =>
    JSON.parse((await call(SHOP, "POST", "/shoal/v1/images", body)).text) as unknown;
  const [config, secret] = [claim.ID, digestOf(layer)].map((Digest) => ({ Digest, Offset: 0 }));
  expect(await missing(claim)).toEqual({ State: "incomplete", Missing: [config, secret] });
  expect(await missing({ ...claim, Config: image.config.toString("base64") })).toEqual({
    State: "incomplete",
    Missing: [secret],
  });
  expect((await push(SHOP, "app", "shop", image)).layersSent).toBe(1);
});

test("a rebuilt tag rolls out, an unchanged one does not, and revisions keep their images", async () => {
  const file = "services: {app: {image: app}}";
  const image = newImage();
  const first = await push(SHOP, "app", "shop", image);
  expect((await deploy(SHOP, file)).text).toContain(
    "uses the image app that was pushed for stack shop",
  );
  await push(SHOP, "app", "shop", image);
  expect((await deploy(SHOP, file, {}, "/plan")).text).toContain('"IsChange":false');
  for (let count = 0; count < 3; count++) {
    const { reference } = await push(SHOP, "app", "shop");
    await deploy(SHOP, file);
    expect(imageOf("shop_app")).toBe(reference);
  }
  expect(expiredImages(rows(), Infinity)).toEqual([]);
  const inEngine = { id: "sha256:1", names: [engineNameOf(first.reference) ?? ""] };
  expect(imageMatcher(neededReferences(rows()))(inEngine)).toBe(true);
  const removal = await call(SHOP, "DELETE", `/shoal/v1/images?name=${digestIn(first.reference)}`);
  expect(removal.text).toMatch(/revision \d+ of stack shop/);
  await call(SHOP, "DELETE", "/shoal/v1/stacks/shop");
  expect(expiredImages(rows(), Infinity)).toHaveLength(4);
  expect(imageMatcher(neededReferences(rows()))(inEngine)).toBe(false);
  expect(lookups()).toEqual([]);
});

test("an image that only a rollback needs can be removed once no node has a copy", async () => {
  const deployNew = async () => {
    const { reference } = await push(SHOP, "app", "shop");
    await deploy(SHOP, "services: {app: {image: app}}");
    return digestIn(reference);
  };
  const [old, current] = [await deployNew(), await deployNew()];
  const remove = async (name: string) =>
    (await call(SHOP, "DELETE", `/shoal/v1/images?name=${name}`)).text;
  const { ports } = authz.cluster;
  const setCopies = (copies: string[]) =>
    ports.applyEach(
      rows()
        .images()
        .map(({ id }) => ({ type: "update", table: "image", id, set: { copies } })),
      0,
    );
  const node = makeNode("node7", "away");
  const object = { ...node, status: { ...node.status, state: "down" as const } };
  ports.applyEach([{ type: "create", table: "node", object }], 0);
  setCopies([node.id]);
  expect(await remove(old)).toContain("docker node rm");
  setCopies([]);
  expect(await remove(current)).toContain("service shop_app");
  expect(await remove(old)).toContain('"Deleted":["sha256:');
  expect(await remove(old)).toContain("No such image");
});

test("a built service can be planned without its image, but not deployed", async () => {
  const file = "services: {app: {build: .}}";
  const Project = {};
  expect(JSON.parse((await deploy(SHOP, file, { Project }, "/plan")).text)).toMatchObject({
    Warnings: [],
  });
  expect((await deploy(SHOP, file, { Project })).text).toContain("names no built image");
  const { reference } = await push(SHOP, "shop-app", "shop");
  expect((await deploy(SHOP, file, { Project, BuiltImages: { typo: reference } })).text).toContain(
    "typo",
  );
  await deploy(SHOP, file, { Project, BuiltImages: { app: reference } });
  expect(imageOf("shop_app")).toBe(reference);
  expect((await deploy(SHOP, file, { Project }, "/plan")).text).toContain('"IsChange":false');
  expect(lookups()).toEqual([]);
});

test("a removal that races a deployment fails one of them", async () => {
  const { reference } = await push("all", "app");
  const { id, version } = rows().image(digestIn(reference).slice("sha256:".length)) ?? {
    id: "",
    version: 0,
  };
  await create("all", "loner_a", "app");
  const { ports } = authz.cluster;
  const removal = authz.applying(() =>
    ports.propose([{ type: "remove", table: "image", id, ifVersion: version }]),
  );
  expect(await failureOf(removal)).toMatchObject({ code: "version-conflict" });
});

test("an image that no eligible node can run is refused, and global services skip unfit nodes", async () => {
  await push("all", "app", undefined, newImage({ architecture: "arm64" }));
  const plan = await deploy("all", "services: {app: {image: app}}", {}, "/plan");
  expect(plan.text).toContain(
    "built for linux/arm64, but the nodes that may run the service are linux/amd64",
  );
  const arm = makeNode("node4", "pi");
  Object.assign(arm.description?.Platform ?? {}, { Architecture: "aarch64" });
  const old = { ...arm, level: 2 };
  authz.cluster.ports.put("node", old);
  expect((await create("all", "loner_a", "app")).text).toContain("older shoal");
  authz.cluster.ports.put("node", arm);
  expect(
    (await create("all", "loner_a", "app", { Constraints: ["node.hostname!=pi"] })).status,
  ).toBe(400);
  expect((await create("all", "loner_a", "app")).status).toBe(201);
  const service = rows().serviceByName("loner_a");
  const fits = [arm, old, makeNode("node5", "pc")].map((node) => service && nodeFit(service, node));
  expect(fits).toEqual(["open", "barred", "barred"]);
});

test("removing a name removes the image with its last name", async () => {
  const image = newImage();
  for (const name of ["app:1", "app:2"]) await push("all", name, undefined, image);
  await push("all", "app:1", "shop");
  const remove = async (query: string) =>
    (await call("all", "DELETE", `/shoal/v1/images?${query}`)).text;
  expect(await remove("name=app:1")).toContain("matches 2 images");
  expect(await remove("name=app:1&stack=shop")).toContain('"Deleted":["sha256:');
  expect(await remove("name=app:1")).toContain('"Deleted":[]');
  expect(await remove("name=app:2")).toContain('"Deleted":["sha256:');
  expect(await remove("name=app:2")).toContain("No such image");
});

test("a cluster below feature level 3 refuses a push", async () => {
  const cluster = rows().cluster();
  if (cluster) authz.cluster.ports.put("cluster", { ...cluster, level: 2 });
  expect((await failureOf(push("all", "app"))).message).toMatch("needs feature level 3");
  expect(
    rows()
      .images()
      .flatMap(({ tags }) => tags),
  ).not.toContain("app:latest");
});
