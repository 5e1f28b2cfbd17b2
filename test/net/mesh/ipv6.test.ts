/** Tests the IPv6 data path on the real kernel, where it differs from the IPv4 tests in matrix.ts. */
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeIpv6Matrix } from "./ipv6-matrix.ts";

describeIpv6Matrix({ backend: "nftables" });
describeIpv6Matrix({ backend: "iptables", variant: "nft", obstacle: fullOnlyObstacle });
describeIpv6Matrix({ backend: "iptables", variant: "legacy", obstacle: fullOnlyObstacle });
