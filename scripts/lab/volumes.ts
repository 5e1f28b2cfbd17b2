/** Accidents with the volumes of a lab host. */
import { waitFor } from "./command.ts";
import type { Host } from "./host.ts";

/** Deletes the volume of a stopped slot, as a prune does that comes before the agent has started its holder. */
export async function deleteHeldVolume(host: Host, name: string): Promise<void> {
  const script = `docker ps -aq --filter "label=shoal.hold=$0" | xargs -r docker rm --force
docker container prune --force
docker volume rm "$0"`;
  await waitFor(`the removal of ${name}`, () =>
    host.run(["sh", "-c", script, name], { engine: true }),
  );
}
