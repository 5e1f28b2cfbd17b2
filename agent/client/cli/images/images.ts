/** `shoal image`. */
import { sizeText } from "../../../../core/text.ts";
import type { ImageInfo, ImageRemoval } from "../../../api/routes/images/images.ts";
import type { ApiClient } from "../../api-client.ts";
import { clusterPlatforms } from "../../build/platform.ts";
import { pushLocalImage } from "../../push/push-image.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { createProgress } from "../../progress.ts";
import { ago, table } from "../common/table.ts";

const PATH = "/shoal/v1/images";

export type ImageFlags = { stack?: string; json?: boolean };

export async function pushCommand(
  api: ApiClient,
  name: string,
  { stack, json, platform }: ImageFlags & { platform?: string },
): Promise<void> {
  const progress = createProgress(process.stderr);
  const options = {
    image: name,
    name,
    keep: true,
    platform: platform ?? (() => clusterPlatforms(api)),
    progress,
    ...(stack === undefined ? {} : { stack }),
  };
  const result = await pushLocalImage(api, options).finally(() => progress.end());
  if (!json) return print(result.reference);
  printJson({
    Reference: result.reference,
    LayersSent: result.layersSent,
    BytesSent: result.bytesSent,
    Copies: result.copies,
    Warnings: result.warnings,
  });
}

export async function listImages(api: ApiClient, flags: ImageFlags): Promise<void> {
  const images = (await api.json(PATH)) as ImageInfo[];
  if (flags.json) return printJson(images);
  const rows = images.flatMap((image) =>
    (image.Tags.length > 0 ? image.Tags : [`${image.Repository}:<none>`]).map((name) => [
      name,
      image.Stack ?? "(all)",
      image.ID.replace("sha256:", "").slice(0, 12),
      image.Platform,
      sizeText(image.SizeBytes),
      ago(image.CreatedAt, Date.now()),
      image.InUse ? "yes" : "no",
      image.Copies.map((copy) => `${copy.Hostname}${copy.Available ? "" : " (down)"}`).join(", ") ||
        "none: push it again",
    ]),
  );
  print(table(["NAME", "STACK", "ID", "PLATFORM", "SIZE", "PUSHED", "IN USE", "COPIES"], rows));
}

export async function restoreImages(
  api: ApiClient,
  flags: { image?: string; detach?: boolean },
): Promise<void> {
  const { ID } = (await api.json("/shoal/v1/cluster-backup/restore-images", {
    method: "POST",
    body: { Image: flags.image },
  })) as { ID?: string };
  if (ID !== undefined) await followOperation(api, ID, flags);
  else if (!flags.detach) print("No image is lost.");
}

export async function removeImage(
  api: ApiClient,
  name: string,
  { stack, json }: ImageFlags,
): Promise<void> {
  const query = new URLSearchParams({ name, ...(stack === undefined ? {} : { stack }) });
  const removal = (await api.json(`${PATH}?${query.toString()}`, {
    method: "DELETE",
  })) as ImageRemoval;
  if (json) return printJson(removal);
  for (const tag of removal.Untagged) print(`Untagged: ${tag}`);
  for (const id of removal.Deleted) print(`Deleted: ${id}`);
}
