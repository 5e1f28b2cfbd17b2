/** The isolation matrix by the back-ends that this machine's kernel has; IPVS and encrypted networks: test/uml. */
import { describeIsolation } from "./isolation.ts";

describeIsolation({ backend: "nftables" });
describeIsolation({ backend: "iptables", variant: "nft" });
describeIsolation({ backend: "iptables", variant: "legacy" });
