/** The name that scripts/reference.ts had in earlier releases. */
import { main } from "./reference.ts";

main(process.argv.slice(2));
