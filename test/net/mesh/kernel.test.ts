/** Tests the data path with the backends that run on this kernel. IPVS is in test/uml. */
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeMatrix } from "./matrix.ts";

describeMatrix({ backend: "nftables" });
describeMatrix({ backend: "iptables", variant: "nft" });
describeMatrix({ backend: "iptables", variant: "legacy", obstacle: fullOnlyObstacle });
