/** `shoal node resume`. */
import type { ApiClient } from "../../api-client.ts";
import { print } from "../common/print.ts";

export async function resumeNodes(api: ApiClient): Promise<void> {
  const { Nodes } = (await api.json("/shoal/v1/nodes/resume", { method: "POST" })) as {
    Nodes: string[];
  };
  print(Nodes.length === 0 ? "No node is paused" : `Activated ${Nodes.join(", ")}`);
}
