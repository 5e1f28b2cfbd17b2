/**
 * The IPv6 connectivity matrix with IPVS. It takes as long as the IPv4 matrix, so it is only run manually:
 * bun scripts/uml.ts "$(command -v bun)" test --timeout=60000 ./test/uml/ipvs6-rows.ts
 */
import { describeIpv6Matrix } from "../net/mesh/ipv6-matrix.ts";

describeIpv6Matrix({ backend: "ipvs" });
