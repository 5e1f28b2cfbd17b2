/** Named schemas of the OpenAPI document. A route can also declare its schema inline. */
import { OUTCOMES } from "../../../../core/objects/stack.ts";
import { STACK_STATES } from "../../../specs/service-verdict.ts";

const NULLABLE_OBJECT = { type: ["object", "null"] };

export const SCHEMAS = {
  Stack: {
    type: "object",
    required: ["ID", "Name", "Revision", "State", "ServiceCount", "SettledCount"],
    properties: {
      ID: { type: "string" },
      Name: { type: "string" },
      Revision: { type: "integer" },
      State: { enum: STACK_STATES },
      Outcome: { enum: OUTCOMES, description: "The outcome of the current revision's deployment" },
      RollbackOf: {
        type: "integer",
        description: "The failed revision that the current one rolls back",
      },
      ServiceCount: { type: "integer" },
      SettledCount: {
        type: "integer",
        description: "Number of services that are running, completed or waiting for their schedule",
      },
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
      Revision: {
        type: "integer",
        description: "The revision that the plan creates, or the current one if it creates none",
      },
      IsChange: { type: "boolean" },
      IsRepetition: {
        type: "boolean",
        description: "The changes apply the current revision again, such as after a manual update",
      },
      Token: {
        type: "string",
        description:
          "Identifies this plan. Pass it to the deployment to apply exactly these changes",
      },
      Warnings: { type: "array", items: { type: "string" } },
      Paths: {
        type: "array",
        description:
          "For each relative bind mount of a project: its Path, and the Volume, Bundle, Configs and Secrets that replace it",
        items: { type: "object" },
      },
      Changes: {
        type: "array",
        items: {
          type: "object",
          required: ["Kind", "Name", "Action"],
          properties: {
            Kind: { enum: ["service", "network", "secret", "config"] },
            Name: { type: "string" },
            Action: { enum: ["create", "update", "remove", "keep"] },
            Effect: { type: "string", description: "The effect on running tasks" },
            DropsProtection: {
              type: "boolean",
              description: "The service loses a protected route",
            },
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
      nextKeyId: {
        type: "string",
        description: "Present while the next key is being distributed to the managers",
      },
      lateManagers: {
        type: "array",
        items: { type: "string" },
        description: "IDs of managers that do not have the next key yet",
      },
      staleCount: {
        type: "integer",
        description: "Number of objects that still have to be re-encrypted",
      },
    },
  },
  NetFinding: {
    type: "object",
    required: ["check", "severity", "about", "seen", "count"],
    properties: {
      check: { type: "string" },
      severity: { enum: ["ok", "warning", "error"] },
      about: { type: "string", description: "The object that was checked" },
      seen: { type: "string" },
      fix: { type: "string", description: "The suggested fix; absent if the check passed" },
      count: { type: "integer", description: "Number of checked targets that this finding covers" },
    },
  },
  NetReport: {
    type: "object",
    required: ["scope", "cluster", "nodes", "checks", "warnings", "errors"],
    properties: {
      scope: { enum: ["cluster", "node"] },
      note: { type: "string", description: "Why some nodes were not checked" },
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
        description: "Unscheduled tasks, grouped by reason",
        items: {
          type: "object",
          properties: {
            tasks: { type: "array", items: { type: "string" } },
            reason: { type: "string" },
            nodes: {
              type: "array",
              description: "Best candidates first. A node without reasons could run the task",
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
        description: "Failures in the task history, newest first",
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
            description: "How long this node has known no leader. Reads are stale during that time",
          },
          clockAheadMs: {
            type: "integer",
            description:
              "How far this host's clock is ahead of the cluster's time; absent if the clock is correct",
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
              notAfterMs: { type: "integer", description: "Expiry as Unix time in milliseconds" },
              failure: {
                type: "string",
                description: "Why the last renewal failed",
              },
              failureCount: {
                type: "integer",
                description: "Failed renewals since the agent started",
              },
            },
          },
          apiCertificate: {
            type: "object",
            description: "Present if the API is served over TLS",
            properties: {
              notAfterMs: { type: "integer", description: "Expiry as Unix time in milliseconds" },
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
        description: "Null on workers, and if the Raft status is unavailable",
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
};
