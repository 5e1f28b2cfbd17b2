/**
 * Lists JSON fields from a checkout's TypeScript types, so that optional fields are covered without a scenario that
 * fills each of them in. A field is a path such as `nodes[].id`, in which `*` stands for any key of a record.
 */
import { join } from "node:path";
import type { Node, ObjectLiteralExpression } from "typescript/ast";
import * as is from "typescript/ast/is";
import { API, type Checker, type Project, type Type } from "typescript/async";

export type OperationFields = { fields: string[]; bodyFields: string[] };

export type TypedFields = {
  /** The fields that each route of /shoal/v1 returns and accepts, by operation ID. */
  operations: Record<string, OperationFields>;
  /** The fields of Raft proposals and of the store's tables. Each value of an enumeration is listed as `path=value`. */
  replicated: string[];
};

const BODY_PARSERS = new Set(["readBody", "parseBody", "parseRelayedBody"]);
/** The arguments by which a handler passes its request on to another function. */
const REQUEST_ARGUMENTS = new Set(["c", "body", "await c.req.text()"]);
/** Paths whose fields are listed elsewhere: copies of a service's spec, and the rows in a proposal's actions. */
const COPIES =
  /(?:lastConverged\.spec|previousSpec|^task\.spec|[mM]odel\.services\[\]|actions\[\]\.(?:object|set|status))$/;

export async function readTypedFields(root: string): Promise<TypedFields> {
  const api = new API({ cwd: root });
  try {
    const snapshot = await api.createSnapshot({ openProjects: [join(root, "tsconfig.json")] });
    const [project] = snapshot.getProjects();
    if (!project) throw new Error(`Cannot open the TypeScript project in ${root}`);
    return {
      operations: await readOperations(project),
      replicated: await readReplicated(project, root),
    };
  } finally {
    await api.close();
  }
}

async function readReplicated({ program, checker }: Project, root: string): Promise<string[]> {
  const path = join(root, "core/store/action.ts");
  const statements = (await program.getSourceFile(path))?.statements ?? [];
  const pathsOfAlias = async (name: string, prefix: string) => {
    const alias = statements.find((it) => is.isTypeAliasDeclaration(it) && it.name.text === name);
    const type = alias && (await checker.getTypeAtLocation(alias));
    if (!type) throw new Error(`Cannot find the type ${name} in ${path}`);
    return pathsOf({ checker, listsValues: true }, type, prefix);
  };
  return unique([
    ...(await pathsOfAlias("Tables", "")),
    ...(await pathsOfAlias("Proposal", "proposal")),
  ]);
}

async function readOperations(project: Project): Promise<TypedFields["operations"]> {
  const operations: TypedFields["operations"] = {};
  for (const path of await project.program.getSourceFileNames()) {
    if (!path.includes("/agent/api/routes/") || path.includes("/test/")) continue;
    const file = await project.program.getSourceFile(path);
    for (const route of file ? descendants(file).filter(is.isObjectLiteralExpression) : []) {
      const doc = propertyOf(route, "openapi");
      const id = doc && is.isObjectLiteralExpression(doc) && propertyOf(doc, "operationId");
      // The OpenAPI document has a format of its own.
      if (!id || !is.isStringLiteral(id) || id.text === "getOpenapi") continue;
      const found = await fieldsOfRoute(project, route);
      if (found.fields.length + found.bodyFields.length > 0) operations[id.text] = found;
    }
  }
  return operations;
}

/** Collects what the route passes to `c.json` and gets from a body parser, also in the functions that it calls. */
async function fieldsOfRoute(project: Project, route: Node): Promise<OperationFields> {
  const { checker } = project;
  const pathsAt = async (node: Node) => {
    const type = await checker.getTypeAtLocation(node);
    return type ? pathsOf({ checker, listsValues: false }, type, "") : [];
  };
  const [fields, bodyFields]: [string[], string[]] = [[], []];
  const functions = new Set([route]);
  for (const scope of functions) {
    for (const call of descendants(scope).filter(is.isCallExpression)) {
      const callee = call.expression.getText();
      const [first] = call.arguments;
      if (callee === "c.json" && first) fields.push(...(await pathsAt(first)));
      else if (BODY_PARSERS.has(callee)) {
        bodyFields.push(...(await pathsAt(is.isAwaitExpression(call.parent) ? call.parent : call)));
      } else if (call.arguments.some((argument) => REQUEST_ARGUMENTS.has(argument.getText()))) {
        const declaration = await (await checker.getResolvedSignature(call))?.declaration?.resolve(
          project,
        );
        if (declaration) functions.add(declaration);
      }
    }
  }
  return { fields: unique(fields), bodyFields: unique(bodyFields) };
}

type Walk = { checker: Checker; listsValues: boolean };

/** `outer` holds the enclosing types, at which a recursive type ends. */
async function pathsOf(
  walk: Walk,
  type: Type,
  path: string,
  outer: readonly number[] = [],
): Promise<string[]> {
  if (outer.includes(type.id) || COPIES.test(path)) return [];
  const { checker } = walk;
  const below = async (types: readonly (Type | undefined)[], at: string) =>
    (
      await Promise.all(
        types.map(async (it) => (it ? pathsOf(walk, it, at, [...outer, type.id]) : [])),
      )
    ).flat();
  if (type.isStringLiteralType()) return walk.listsValues ? [`${path}=${type.value}`] : [];
  if (type.isUnionType()) return below(await type.getTypes(), path);
  if (type.isIntersectionType()) return below(await type.getTypes(), path);
  if (!type.isObjectType()) return [];
  if (type.isTypeReference() && (await checker.isArrayLikeType(type))) {
    return below(await checker.getTypeArguments(type), `${path}[]`);
  }
  const child = (name: string) => (path === "" ? name : `${path}.${name}`);
  const properties = (await checker.getPropertiesOfType(type)).map(async (property) => {
    const at = child(property.name);
    return [at, ...(await below([await checker.getTypeOfSymbol(property)], at))];
  });
  const values = (await checker.getIndexInfosOfType(type)).map(({ valueType }) => valueType);
  return [...(await Promise.all(properties)).flat(), ...(await below(values, child("*")))];
}

function descendants(node: Node): Node[] {
  const nodes = [node];
  for (const each of nodes) each.forEachChild((child) => void nodes.push(child));
  return nodes;
}

function propertyOf(object: ObjectLiteralExpression, name: string): Node | undefined {
  return object.properties.filter(is.isPropertyAssignment).find((it) => it.name.getText() === name)
    ?.initializer;
}

const unique = (paths: string[]) => [...new Set(paths)].toSorted();
