/** The state of operations that retire a node or rebalance tasks. */
export type MaintenanceDetails = { kind: "retire" } | { kind: "rebalance" };
