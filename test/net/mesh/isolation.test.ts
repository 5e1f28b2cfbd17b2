/**
 * Tests the isolation matrix with the backends that run on this kernel. IPVS and encrypted networks are in test/uml.
 */
import { describeIsolation } from "./isolation.ts";

describeIsolation({ backend: "nftables" });
describeIsolation({ backend: "iptables", variant: "nft" });
describeIsolation({ backend: "iptables", variant: "legacy" });
