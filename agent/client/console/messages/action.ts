/** The body of `POST do`. This folder has only types, because both the server and the browser import it. */
import type { AlertAction } from "./alerts.ts";
import type { NodeAction } from "./nodes.ts";
import type { ResourceAction } from "./resources.ts";
import type { ServiceAction } from "./services.ts";
import type { StackAction } from "./stacks.ts";

export type Action = AlertAction | NodeAction | ResourceAction | ServiceAction | StackAction;
