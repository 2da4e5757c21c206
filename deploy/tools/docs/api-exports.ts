import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { type Comment, type Node, parseSync, type Span, visitorKeys } from 'oxc-parser';

export interface Declaration {
  name: string;
  file: string;
  doc: string;
  /** The source, without the bodies of functions. */
  signature: string;
  references: string[];
}

interface Module {
  declarations: Declaration[];
  /** Maps each name that is imported from another file of the project to that file and the exported name. */
  imports: Map<string, { file: string; name: string }>;
  exports: () => Declaration[];
}

const modules = new Map<string, Module>();

/** Returns the declarations that a module exports, including re-exports. Throws if a declaration is not found. */
export const exportsOf = (file: string): Declaration[] => moduleOf(file).exports();

/** Returns the declarations of the types that a signature mentions. Types from other npm packages are left out. */
export const referencesOf = ({ file, references }: Declaration): Declaration[] =>
  references.flatMap((name) => resolve(file, name) ?? []);

function resolve(file: string, name: string): Declaration | undefined {
  const { declarations, imports } = moduleOf(file);
  const source = imports.get(name);
  if (source === undefined) return declarations.find((each) => each.name === name);
  return resolve(source.file, source.name) ?? assert.fail(`${source.file} does not declare ${source.name}`);
}

function moduleOf(file: string): Module {
  const module = modules.get(file) ?? parse(file);
  modules.set(file, module);
  return module;
}

function parse(file: string): Module {
  const text = readFileSync(file, 'utf8');
  const { program, comments, module } = parseSync(file, text);
  const sibling = (specifier: string) => path.resolve(path.dirname(file), specifier);
  const imports: Module['imports'] = new Map();
  for (const { moduleRequest, entries } of module.staticImports) {
    if (!moduleRequest.value.startsWith('.')) continue;
    for (const { importName, localName } of entries) {
      if (importName.name) imports.set(localName.value, { file: sibling(moduleRequest.value), name: importName.name });
    }
  }
  const exported = module.staticExports.flatMap(({ entries }) => entries);
  for (const { moduleRequest, importName, exportName } of exported) {
    if (moduleRequest?.value.startsWith('.') && importName.name && exportName.name) {
      imports.set(exportName.name, { file: sibling(moduleRequest.value), name: importName.name });
    }
  }
  const declarations = program.body.flatMap((statement) => {
    const node = statement.type === 'ExportNamedDeclaration' ? statement.declaration : statement;
    const name = node && nameOf(node);
    if (!node || !name) return [];
    return [{ name, file, doc: docOf(statement, comments, text), ...signatureOf(node, text, comments) }];
  });
  const exports = () =>
    exported.flatMap(({ moduleRequest, exportName: { name } }) =>
      name === null
        ? exportsOf(sibling(moduleRequest?.value ?? ''))
        : (resolve(file, name) ?? assert.fail(`${file} does not declare ${name}`)),
    );
  return { declarations, imports, exports };
}

function nameOf(node: Node): string | undefined {
  const named = node.type === 'VariableDeclaration' ? node.declarations[0] : node;
  return named && 'id' in named && named.id?.type === 'Identifier' ? named.id.name : undefined;
}

function docOf({ start }: Span, comments: readonly Comment[], text: string): string {
  const last = comments.findLast(({ end }) => end <= start);
  return last?.value.startsWith('*') && /^\n *$/.test(text.slice(last.end, start)) ? last.value.slice(1) : '';
}

function signatureOf(
  declaration: Node,
  text: string,
  comments: readonly Comment[],
): Pick<Declaration, 'signature' | 'references'> {
  const references = new Set<string>();
  let signature = '';
  let copied = declaration.start;
  const visit = (node: Node): void => {
    const isMember = node.type === 'PropertyDefinition' || node.type === 'MethodDefinition';
    const isHidden =
      isMember && (node.key.type === 'PrivateIdentifier' || docOf(node, comments, text).includes('@internal'));
    if (isHidden || node.type === 'BlockStatement') {
      const doc = isHidden ? docOf(node, comments, text) : '';
      signature += text.slice(copied, node.start).replace(`/**${doc}*/`, '').trimEnd();
      copied = node.end;
      return;
    }
    const used = usedType(node);
    if (used?.type === 'Identifier') references.add(used.name);
    const fields = node as unknown as Record<string, Node | null | (Node | null)[]>;
    for (const child of (visitorKeys[node.type] ?? []).flatMap((key) => fields[key])) if (child) visit(child);
  };
  visit(declaration);
  return { signature: signature + text.slice(copied, declaration.end), references: [...references] };
}

function usedType(node: Node): Node | undefined {
  if (node.type === 'TSTypeReference') return node.typeName;
  if (node.type === 'TSTypeQuery') return node.exprName;
  return node.type === 'TSInterfaceHeritage' ? node.expression : undefined;
}
