import { STACK_STATES } from "../../stacks/status.ts";

const query = (name: string, description: string) =>
  ({ name, in: "query", required: false, description, schema: { type: "string" } }) as const;
const STACK_NAME = {
  name: "name",
  in: "path",
  required: true,
  schema: { type: "string" },
} as const;
const SERVICE_ID = { name: "id", in: "path", required: true, schema: { type: "string" } } as const;
const STACK_OPTIONS = [
  query("prune", "0: leave services that the file lacks (where the body is a file; else Prune)"),
  query("resolve-image", "always, changed, never (else ResolveImage)"),
  query("token", "Of a plan: do what it says, or nothing (else Token)"),
];
const STACK_BODY = {
  required: true,
  description:
    "A compose file itself (application/yaml); or JSON: Files, Env, Contents (base64, of the files that they name), Prune, ResolveImage, Token, RegistryAuth (by registry); other fields are refused",
  content: { "application/yaml": {}, "application/json": { schema: { type: "object" } } },
} as const;
const STACK_PLAN = {
  description: "What is, or would be, changed",
  content: { "application/json": { schema: { $ref: "#/components/schemas/StackPlan" } } },
} as const;
const NULLABLE_OBJECT = { type: ["object", "null"] } as const;

/** The answer of /shoal/v1/openapi.json. It describes /shoal/v1 only; the rest is Docker's own document. */
export const OPENAPI = {
  openapi: "3.1.0",
  info: {
    title: "shoal",
    version: "1",
    description: "Shoal's own calls. All other paths of this socket are the Docker Engine API.",
  },
  paths: {
    "/shoal/v1/status": {
      get: {
        operationId: "getStatus",
        summary: "This node, the raft group as its leader sees it, and the versions",
        responses: {
          "200": {
            description:
              "The status. Parts that cannot be had are null, with an error beside them.",
            content: { "application/json": { schema: { $ref: "#/components/schemas/Status" } } },
          },
        },
      },
    },
    "/shoal/v1/managers": {
      get: {
        operationId: "getManagers",
        summary:
          "The managers, each with what it says of its version, disk and certificates, and the time of the last backup",
        responses: {
          "200": {
            description:
              "managers: nodeId, name, isLeader, isLearner, isReachable, status, or the problem why it does not say; backedUpAtMs.",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/metrics": {
      get: {
        operationId: "getMetrics",
        summary: "This node's metrics as Prometheus text",
        responses: {
          "200": { description: "The metrics.", content: { "text/plain": {} } },
        },
      },
    },
    "/shoal/v1/why/{ref}": {
      get: {
        operationId: "why",
        summary:
          "Why a service's tasks, or one task, do not run: node by node, and their last failures",
        parameters: [
          {
            name: "ref",
            in: "path",
            required: true,
            description: "Name, id or unique prefix of an id of a service or task",
            schema: { type: "string" },
          },
        ],
        responses: {
          "200": {
            description: "The reasons.",
            content: { "application/json": { schema: { $ref: "#/components/schemas/Why" } } },
          },
          "404": { description: "There is no such service or task" },
        },
      },
    },
    "/shoal/v1/access": {
      get: {
        operationId: "getAccess",
        summary: "Who the caller is, and what they may do",
        responses: {
          "200": {
            description:
              "name; access: look, run, steer or all; stacks: absent when it is for all of them.",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/use": {
      get: {
        operationId: "getUse",
        summary: "What every node and its tasks use now, as the nodes say; managers only",
        parameters: [query("service", "Id or name: of the tasks only this service's")],
        responses: {
          "200": {
            description:
              "By node: nodeId; host: cpus (0.5 is half of a processor), memoryBytes, memoryLimitBytes, diskBytesPerS, networkBytesPerS, space; tasks: likewise, by taskId; problem: why it does not say.",
            content: { "application/json": { schema: { type: "array" } } },
          },
        },
      },
    },
    ...Object.fromEntries(
      (["node", "task"] as const).map((kind) => [
        `/shoal/v1/${kind}s/{id}/use`,
        {
          get: {
            operationId: `get${kind === "node" ? "Node" : "Task"}Use`,
            summary: `What a ${kind} uses now, and has used in the last hours; managers only`,
            parameters: [{ name: "id", in: "path", required: true, schema: { type: "string" } }],
            responses: {
              "200": {
                description:
                  "now: as in /shoal/v1/use; past: from oldest to newest, two minutes each, by the time of their end (atMs); problem: why its node does not say.",
                content: { "application/json": { schema: { type: "object" } } },
              },
            },
          },
        },
      ]),
    ),
    "/shoal/v1/journal": {
      get: {
        operationId: "getJournal",
        summary: "What has happened in the cluster, as this manager has applied it; managers only",
        parameters: [
          query(
            "since",
            "Date, seconds since 1970, or a time before now such as 90m (default: 24h)",
          ),
          query("until", "As since (default: now)"),
          query("about", "Id or name: of a service its tasks' entries too"),
        ],
        responses: {
          "200": {
            description:
              "Entries from oldest to newest: atMs, type, id, name, text, stack: the one that it is of, and by: whose wish it was.",
            content: { "application/json": { schema: { type: "array" } } },
          },
        },
      },
    },
    "/shoal/v1/journal/at/{time}": {
      get: {
        operationId: "getPast",
        summary:
          "What services and nodes were like at a time, as far as the journal knows; managers only",
        parameters: [
          {
            name: "time",
            in: "path",
            required: true,
            description: "Date, seconds since 1970, or a time before now such as 90m",
            schema: { type: "string" },
          },
        ],
        responses: {
          "200": {
            description:
              "atMs; beginMs: of the journal; nodes, services: id, name, was: what is known of image, replicas, state, availability, role; is: the same now, absent when it is gone; changes: entries since; failure: the last one in the hour before.",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/forward/{ref}/{port}": {
      post: {
        operationId: "forward",
        summary:
          "A connection to a port of a task's container, on whichever node it runs; managers only",
        parameters: ["ref", "port"].map((name) => ({
          name,
          in: "path",
          required: true,
          schema: { type: "string" },
        })),
        responses: {
          "101": { description: "The connection is the program's from here on" },
          "503": { description: "Nothing answers there, with the reason" },
        },
      },
    },
    "/shoal/v1/program": {
      get: {
        operationId: "getProgram",
        summary:
          "The program that runs on this node, and what became of the last one that was tried",
        parameters: [query("patch", "SHA-256 of one that is being sent: how much of it is here")],
        responses: {
          "200": {
            description: "version, commit, level, sha256, architecture, received, trial",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/program/exchange": {
      post: {
        operationId: "exchangeProgram",
        summary: "Try another program, which was sent before; shoal upgrade does all of it",
        requestBody: {
          required: true,
          description: "id (the patch's SHA-256), sha256, base, level",
          content: { "application/json": { schema: { type: "object" } } },
        },
        responses: {
          "202": { description: "The agent gives way to it" },
          "400": { description: "It is not tried, with the reason" },
        },
      },
    },
    "/shoal/v1/program/patches/{id}": {
      post: {
        operationId: "sendPatch",
        summary: "The next part of a program that is on its way to this node",
        parameters: [
          { name: "id", in: "path", required: true, schema: { type: "string" } },
          query("at", "Where the part begins; anything but the end of what is here is not taken"),
        ],
        requestBody: { required: true, content: { "application/octet-stream": {} } },
        responses: {
          "200": {
            description: "received: how much of it is here",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/nodes/{id}/program": {
      get: {
        operationId: "getNodeProgram",
        summary:
          "The calls of /shoal/v1/program, and those below it, of any node of the cluster; managers only",
        parameters: [{ name: "id", in: "path", required: true, schema: { type: "string" } }],
        responses: {
          "200": {
            description: "As of the node itself",
            content: { "application/json": { schema: { type: "object" } } },
          },
          "503": { description: "The node cannot be reached, with the reason" },
        },
      },
    },
    "/shoal/v1/picture": {
      get: {
        operationId: "getPicture",
        summary:
          "All nodes, services and wanted tasks in few words, for who looks at the whole cluster again and again",
        parameters: [
          {
            name: "If-None-Match",
            in: "header",
            required: false,
            description: "The ETag of the picture that the caller has",
            schema: { type: "string" },
          },
        ],
        responses: {
          "200": {
            description: "The picture: index, nodes, services with their last failures, tasks.",
            content: { "application/json": { schema: { type: "object" } } },
          },
          "304": { description: "Nothing has changed since" },
        },
      },
    },
    "/shoal/v1/net/use": {
      get: {
        operationId: "getNetUse",
        summary:
          "Addresses left in each network, and open connections to published ports by node and task",
        responses: {
          "200": {
            description:
              "networks: id, name, subnet, addresses, free; nodes: nodeId, ports (port, protocol, taskId, count), problem where one does not say.",
            content: { "application/json": { schema: { type: "object" } } },
          },
        },
      },
    },
    "/shoal/v1/net/doctor": {
      get: {
        operationId: "netDoctor",
        summary:
          "Every node looks at its network: what is wrong and what to do; takes up to 6 s and changes nothing",
        parameters: [
          {
            name: "node",
            in: "query",
            required: false,
            description: "Name, id or unique prefix of an id: this node only",
            schema: { type: "string" },
          },
        ],
        responses: {
          "200": {
            description:
              "The findings. On a worker, or without a leader, of the asked node alone, and `note` says so.",
            content: { "application/json": { schema: { $ref: "#/components/schemas/NetReport" } } },
          },
          "404": { description: "There is no such node" },
        },
      },
    },
    "/shoal/v1/backup": {
      get: {
        operationId: "getBackup",
        summary:
          "Everything of the cluster in one file, with the CA's key, all secrets and the key that opens them; managers only",
        responses: {
          "200": {
            description:
              "The file, for restore. With the header Shoal-Stale it was made without a leader and may lack the newest changes.",
            content: { "application/octet-stream": {} },
          },
        },
      },
    },
    "/shoal/v1/restore": {
      post: {
        operationId: "restore",
        summary: "Makes this node, which is in no cluster, the only manager of a backup's cluster",
        parameters: ["listen-addr", "advertise-addr", "data-path-addr", "availability"].map(
          (name) => ({ name, in: "query", required: false, schema: { type: "string" } }),
        ),
        requestBody: { required: true, content: { "application/octet-stream": {} } },
        responses: {
          "200": { description: "Done: node and cluster id, and how much was restored" },
          "400": { description: "Not a backup, damaged, encrypted, or of a newer format" },
          "503": { description: "This node is in a cluster" },
        },
      },
    },
    "/shoal/v1/vault": {
      get: {
        operationId: "getVault",
        summary:
          "By which key secrets are sealed, and how far a change of it has come; managers only",
        responses: {
          "200": {
            description: "The state of the keys; never a key.",
            content: { "application/json": { schema: { $ref: "#/components/schemas/Vault" } } },
          },
        },
      },
    },
    "/shoal/v1/vault/rotate": {
      post: {
        operationId: "rotateVault",
        summary: "Begins to seal all secrets by a new key; managers only",
        responses: { "200": { description: "Begun; getVault tells how far it is" } },
      },
    },
    "/shoal/v1/stacks": {
      get: {
        operationId: "listStacks",
        summary: "All stacks; managers only",
        responses: {
          "200": {
            description: "Each with its state",
            content: {
              "application/json": {
                schema: { type: "array", items: { $ref: "#/components/schemas/Stack" } },
              },
            },
          },
        },
      },
    },
    "/shoal/v1/stacks/{name}": {
      parameters: [STACK_NAME],
      get: {
        operationId: "getStack",
        summary: "A stack: its services and their states, its files, its revisions",
        responses: {
          "200": {
            description: "The stack",
            content: { "application/json": { schema: { $ref: "#/components/schemas/Stack" } } },
          },
          "404": { description: "There is no such stack" },
        },
      },
      put: {
        operationId: "deployStack",
        summary:
          "Makes the stack what the files say, in one proposal: all of it or nothing. Repeated, it changes nothing",
        parameters: STACK_OPTIONS,
        requestBody: STACK_BODY,
        responses: {
          "200": STACK_PLAN,
          "400": {
            description: "The files are wrong: each line of the message says where, what and why",
          },
          "404": { description: "An external network, secret or config is not there" },
          "409": {
            description: "A name is another's, or the plan that the token names is out of date",
          },
        },
      },
      delete: {
        operationId: "removeStack",
        summary:
          "Removes the stack and its services; its networks, secrets and configs go with their last user",
        responses: { "204": { description: "Removed" } },
      },
    },
    "/shoal/v1/stacks/{name}/plan": {
      parameters: [STACK_NAME],
      post: {
        operationId: "planStack",
        summary: "What deployStack would change; changes nothing",
        parameters: STACK_OPTIONS,
        requestBody: STACK_BODY,
        responses: { "200": STACK_PLAN },
      },
    },
    "/shoal/v1/stacks/{name}/rollback": {
      parameters: [STACK_NAME],
      post: {
        operationId: "rollBackStack",
        summary: "Makes the stack what an earlier revision said, as a new revision",
        parameters: [
          query("revision", "Its number; else the last one that differs"),
          query("plan", "1: only say what it would change"),
        ],
        requestBody: {
          required: false,
          description:
            "RegistryAuth, by registry, as revisions have none: services that it makes again need it, others keep theirs without it. Other fields are refused",
          content: {
            "application/json": {
              schema: {
                type: "object",
                properties: {
                  RegistryAuth: { type: "object", additionalProperties: { type: "string" } },
                },
                additionalProperties: false,
              },
            },
          },
        },
        responses: { "200": STACK_PLAN },
      },
    },
    "/shoal/v1/stacks/{name}/revisions/{number}": {
      parameters: [
        STACK_NAME,
        { name: "number", in: "path", required: true, schema: { type: "integer" } },
      ],
      get: {
        operationId: "getStackRevision",
        summary: "The files of a revision, and what they meant",
        responses: { "200": { description: "Number, time, files and the specs made of them" } },
      },
    },
    "/shoal/v1/services/{id}/slots": {
      parameters: [SERVICE_ID],
      get: {
        operationId: "listSlots",
        summary: "Where the slots of a stateful service live; managers only",
        responses: {
          "200": { description: "Each slot: its name, home, addresses, and the state of its task" },
          "400": { description: "The service is not stateful" },
        },
      },
    },
    "/shoal/v1/services/{id}/slots/{slot}": {
      parameters: [
        SERVICE_ID,
        { name: "slot", in: "path", required: true, schema: { type: "integer" } },
      ],
      post: {
        operationId: "moveSlot",
        summary:
          "Gives a slot another home: its task stops, and the next one starts there. Its volumes are not moved",
        requestBody: {
          required: true,
          description:
            "Node: name or id; empty: any node that the scheduler chooses. Force: also to a node that cannot take it now",
          content: {
            "application/json": {
              schema: {
                type: "object",
                properties: {
                  Node: { type: "string" },
                  Force: { type: "boolean", default: false },
                },
              },
            },
          },
        },
        responses: {
          "200": { description: "Begun" },
          "400": {
            description:
              "The service is not stateful; or the node cannot take the slot: why, and what would help",
          },
          "404": { description: "No such service, slot or node" },
        },
      },
      delete: {
        operationId: "forgetSlot",
        summary:
          "Forgets home and addresses of a slot that the service was scaled below. Its volumes stay",
        responses: {
          "200": { description: "Forgotten" },
          "400": { description: "The slot is wanted, or has a task that has not stopped" },
          "404": { description: "No such service or slot" },
        },
      },
    },
    "/shoal/v1/openapi.json": {
      get: {
        operationId: "getOpenapi",
        summary: "This document",
        responses: { "200": { description: "An OpenAPI 3.1 document" } },
      },
    },
  },
  components: {
    schemas: {
      Stack: {
        type: "object",
        required: ["ID", "Name", "Revision", "State", "ServiceCount", "SettledCount"],
        properties: {
          ID: { type: "string" },
          Name: { type: "string" },
          Revision: { type: "integer" },
          State: { enum: STACK_STATES },
          ServiceCount: { type: "integer" },
          SettledCount: { type: "integer", description: "Services that are as they shall be" },
          Services: { type: "array", items: { type: "object" } },
          Networks: { type: "array", items: { type: "string" } },
          Secrets: { type: "array", items: { type: "string" } },
          Configs: { type: "array", items: { type: "string" } },
          Files: { type: "array", items: { type: "object" } },
          Revisions: { type: "array", items: { type: "object" } },
        },
      },
      StackPlan: {
        type: "object",
        required: ["Revision", "IsChange", "Token", "Warnings", "Changes"],
        properties: {
          Revision: { type: "integer", description: "That it makes, or that is the newest" },
          IsChange: { type: "boolean" },
          Token: { type: "string", description: "Stands for these changes of this state" },
          Warnings: { type: "array", items: { type: "string" } },
          Changes: {
            type: "array",
            items: {
              type: "object",
              required: ["Kind", "Name", "Action"],
              properties: {
                Kind: { enum: ["service", "network", "secret", "config"] },
                Name: { type: "string" },
                Action: { enum: ["create", "update", "remove", "keep"] },
                Effect: { type: "string", description: "On what runs" },
                Fields: {
                  type: "array",
                  items: {
                    type: "object",
                    required: ["Path"],
                    properties: { Path: { type: "string" }, From: {}, To: {} },
                  },
                },
              },
            },
          },
        },
      },
      Vault: {
        type: "object",
        required: ["lateManagers", "staleCount"],
        properties: {
          sealingKeyId: { type: "string", description: "Absent before the first rotation" },
          nextKeyId: { type: "string", description: "While it is made known to the managers" },
          lateManagers: {
            type: "array",
            items: { type: "string" },
            description: "Ids of managers that do not have the next key yet",
          },
          staleCount: { type: "integer", description: "Objects that are still to be sealed anew" },
        },
      },
      NetFinding: {
        type: "object",
        required: ["check", "severity", "about", "seen", "count"],
        properties: {
          check: { type: "string" },
          severity: { enum: ["ok", "warning", "error"] },
          about: { type: "string", description: "What was looked at" },
          seen: { type: "string" },
          fix: { type: "string", description: "What to do; absent where nothing is wrong" },
          count: { type: "integer", description: "Targets of the check that it stands for" },
        },
      },
      NetReport: {
        type: "object",
        required: ["scope", "cluster", "nodes", "checks", "warnings", "errors"],
        properties: {
          scope: { enum: ["cluster", "node"] },
          note: { type: "string", description: "Why not all nodes were asked" },
          cluster: { type: "array", items: { $ref: "#/components/schemas/NetFinding" } },
          nodes: {
            type: "array",
            items: {
              type: "object",
              required: ["nodeId", "hostname", "findings"],
              properties: {
                nodeId: { type: "string" },
                hostname: { type: "string" },
                findings: { type: "array", items: { $ref: "#/components/schemas/NetFinding" } },
              },
            },
          },
          checks: { type: "integer" },
          warnings: { type: "integer" },
          errors: { type: "integer" },
        },
      },
      Why: {
        type: "object",
        required: ["kind", "id", "name", "summary", "notes", "pending", "underWay", "failures"],
        properties: {
          kind: { enum: ["service", "task"] },
          id: { type: "string" },
          name: { type: "string" },
          summary: { type: "string" },
          notes: { type: "array", items: { type: "string" } },
          pending: {
            type: "array",
            description: "Tasks without a node, grouped by what they wait for",
            items: {
              type: "object",
              properties: {
                tasks: { type: "array", items: { type: "string" } },
                reason: { type: "string" },
                nodes: {
                  type: "array",
                  description: "The nearest first; without reasons a node could take the task",
                  items: {
                    type: "object",
                    properties: {
                      nodeId: { type: "string" },
                      hostname: { type: "string" },
                      reasons: {
                        type: "array",
                        items: {
                          type: "object",
                          properties: {
                            filter: { type: "string" },
                            text: { type: "string" },
                            fix: { type: "string" },
                          },
                        },
                      },
                    },
                  },
                },
              },
            },
          },
          underWay: { type: "array", items: { type: "object" } },
          failures: {
            type: "array",
            description: "Of the tasks kept as history, the newest first",
            items: { type: "object" },
          },
        },
      },
      Status: {
        type: "object",
        required: ["version", "node", "raft", "raftError", "engine"],
        properties: {
          version: { type: "string", description: "Version of shoal" },
          node: {
            type: "object",
            required: ["state", "isManager", "managers"],
            properties: {
              state: { enum: ["inactive", "pending", "active", "error", "locked"] },
              error: { type: "string" },
              nodeId: { type: "string" },
              clusterId: { type: "string" },
              nodeAddr: { type: "string" },
              isManager: { type: "boolean" },
              leaderLostMs: {
                type: "integer",
                description: "No leader has been known for so long; reads are stale meanwhile",
              },
              clockAheadMs: {
                type: "integer",
                description:
                  "How far this host's clock is ahead of the cluster's time; absent while it is right",
              },
              disk: {
                type: "object",
                properties: {
                  state: { enum: ["ok", "low", "critical"] },
                  freeBytes: { type: "integer" },
                },
              },
              certificate: {
                type: "object",
                properties: {
                  notAfterMs: { type: "integer", description: "Its end, Unix time" },
                  failure: {
                    type: "string",
                    description: "Why it was not renewed at the last try",
                  },
                  failureCount: { type: "integer", description: "Since the start of the agent" },
                },
              },
              apiCertificate: {
                type: "object",
                description: "While the API is served to other machines",
                properties: {
                  notAfterMs: { type: "integer", description: "Its end, Unix time" },
                  path: { type: "string" },
                },
              },
              managers: {
                type: "array",
                items: {
                  type: "object",
                  properties: { nodeId: { type: "string" }, addr: { type: "string" } },
                },
              },
            },
          },
          raft: {
            ...NULLABLE_OBJECT,
            description: "Null on workers and when it cannot be read",
            properties: {
              term: { type: "integer" },
              leaderId: { type: ["string", "null"] },
              isLeader: { type: "boolean" },
              commitIndex: { type: "integer" },
              appliedIndex: { type: "integer" },
              members: { type: "array", items: { type: "object" } },
            },
          },
          raftError: NULLABLE_OBJECT,
          engine: { type: "object", description: "Versions of the local engine, or the error" },
        },
      },
    },
  },
} as const;
