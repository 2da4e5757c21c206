import { stripTypeScriptTypes } from 'node:module';
import path from 'node:path/posix';
import { parseSync } from 'oxc-parser';

/** Directories of the @hayate/* workspaces, which are not published separately. */
const workspaces: Readonly<Record<string, string>> = {
  crds: 'crds',
  operator: 'operator',
  worker: 'worker',
  local: 'deploy/local',
  cli: 'deploy/cli',
};

const workspaceFile = /^@hayate\/(\w+)\/(.+)$/;
/** Any quoted file name, not only import specifiers: threads and child processes are started by file name too. */
const namedSource = /(['"`])([^'"`\n]+\.ts)\1/g;

/**
 * Converts a source file to JavaScript, because Node does not strip types under node_modules. Line numbers are
 * preserved, and string literals that name one of `sources` become relative .js paths.
 * @param file relative to the repository root, like `sources`
 */
export function forPackage(file: string, text: string, sources: ReadonlySet<string>): { file: string; text: string } {
  const plain = /(?<!\.d)\.ts$/.test(file) ? withoutDocComments(stripTypeScriptTypes(text)) : text;
  const folder = path.dirname(file);
  return {
    file: asScript(file),
    text: plain.replace(namedSource, (written, quote: string, name: string) => {
      const [, workspace = '', rest = ''] = workspaceFile.exec(name) ?? [];
      const target = rest === '' ? path.join(folder, name) : path.join(workspaces[workspace] ?? workspace, rest);
      if (!sources.has(target)) return written;
      const relative = path.relative(folder, asScript(target));
      return `${quote}${relative.startsWith('.') ? '' : './'}${relative}${quote}`;
    }),
  };
}

/** Editors read them from the type declarations, so in JavaScript they would only enlarge the package. */
function withoutDocComments(code: string): string {
  const { comments } = parseSync('module.mjs', code);
  return comments
    .filter(({ start }) => code.startsWith('/**', start))
    .reduceRight(
      (text, { start, end, value }) => text.slice(0, start) + value.replaceAll(/.+/g, ' ') + text.slice(end),
      code,
    );
}

const asScript = (file: string) => file.replace(/(?<!\.d)\.ts$/, '.js');
