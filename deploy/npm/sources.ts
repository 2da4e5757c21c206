import { stripTypeScriptTypes } from 'node:module';
import path from 'node:path/posix';

/** Folders of the workspaces, whose names begin with @hayate/ here and exist nowhere else. */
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
 * A source file as the package has it. Node strips no types below node_modules, so TypeScript becomes JavaScript, line by line. Every text in
 * it that names one of `sources` then names the JavaScript, by a relative path: imports, threads and processes.
 * @param file relative to the checkout, as `sources` are
 */
export function forPackage(file: string, text: string, sources: ReadonlySet<string>): { file: string; text: string } {
  const plain = /(?<!\.d)\.ts$/.test(file) ? stripTypeScriptTypes(text) : text;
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

const asScript = (file: string) => file.replace(/(?<!\.d)\.ts$/, '.js');
