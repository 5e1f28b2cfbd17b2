/**
 * The mesh connectivity matrix on a kernel with IPVS. test/lab/network/mesh-ipvs.test.ts runs this file in User-Mode
 * Linux.
 */
import { describeIsolation } from "../net/mesh/isolation.ts";
import { describeMatrix } from "../net/mesh/matrix.ts";

describeMatrix({ backend: "ipvs", hasSctp: true });
describeIsolation({ backend: "ipvs" });
