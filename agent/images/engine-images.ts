/** What this host's engine does with images that come by way of the site. */
import { ClusterError } from "../../core/errors.ts";
import type { Engine } from "../engine/client.ts";
import { engineUnreachable } from "../engine/errors.ts";
import { failureIn, type FailedLine } from "../reconciler/pull-progress.ts";
import { LOOPBACK_NAME } from "./loopback-registry.ts";

export type EngineImages = {
  /** Whether the reference means this image already. */
  has(reference: string, digest: string): Promise<boolean>;
  /** @throws {ClusterError} docker, unavailable; the signal's reason. */
  pull(name: string, digest: string, signal: AbortSignal): Promise<void>;
  /** Takes the name from the image; of an image without another one nothing stays. Never rejects. */
  remove(reference: string): Promise<void>;
  /** Removes what another agent has left. */
  sweep(): Promise<void>;
};

type Image = { RepoDigests?: string[] | null };

export function createEngineImages(
  socketPath: string,
  engine: Pick<Engine, "request" | "getJson">,
): EngineImages {
  const remove = async (reference: string) => {
    try {
      const answer = await engine.request(`/images/${reference}`, { method: "DELETE" });
      await answer.body?.cancel();
    } catch (error) {
      // The next agent's sweep takes it.
      if (!(error instanceof ClusterError)) throw error;
    }
  };
  return {
    has: async (reference, digest) => {
      const answer = await engine.request(`/images/${reference}/json`);
      if (answer.status !== 200) return false;
      const { RepoDigests } = (await answer.json()) as Image;
      return (RepoDigests ?? []).some((name) => name.endsWith(`@${digest}`));
    },
    pull: async (name, digest, signal) => {
      const query = new URLSearchParams({ fromImage: name, tag: digest });
      try {
        // No timeout: the engine sends nothing during a network outage, and the layer download has its own timeout.
        const path = `/images/create?${query.toString()}`;
        const answer = await engine.request(path, { method: "POST", signal });
        if (answer.status !== 200) throw new ClusterError("docker", (await answer.text()).trim());
        await readLines(answer);
      } catch (error) {
        // The engine's own words tell less then.
        if (signal.aborted) throw signal.reason;
        throw engineUnreachable(socketPath, error);
      }
    },
    remove,
    sweep: async () => {
      const images = (await engine.getJson("/images/json")) as Image[];
      const names = images.flatMap(({ RepoDigests }) => RepoDigests ?? []);
      for (const name of names) if (LOOPBACK_NAME.test(name)) await remove(name);
    },
  };
}

/** Reads how the pull goes. @throws {ClusterError} docker with what the engine says went wrong. */
async function readLines(answer: Response): Promise<void> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of answer.body ?? []) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const failure = line.includes("error")
        ? failureIn(JSON.parse(line) as FailedLine)
        : undefined;
      if (failure !== undefined) throw new ClusterError("docker", failure);
    }
  }
}
