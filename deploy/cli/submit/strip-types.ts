import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { stripTypeScriptTypes } from 'node:module';
import { fileURLToPath } from 'node:url';

/**
 * Returns a message for each TypeScript file that Node cannot run: Node strips types but does not compile syntax such
 * as enums. The check runs in a child process to suppress Node's ExperimentalWarning.
 */
export function typeProblems(files: readonly string[]): string[] {
  const typed = files.filter((file) => /\.[cm]?tsx?$/.test(file));
  if (typed.length === 0) return [];
  const args = ['--no-warnings', fileURLToPath(import.meta.url), ...typed];
  return JSON.parse(execFileSync(process.execPath, args, { encoding: 'utf8' })) as string[];
}

function problemOf(file: string): string[] {
  if (file.endsWith('x')) return [`${file}: Node cannot run .tsx files; rename it to .ts`];
  try {
    stripTypeScriptTypes(readFileSync(file, 'utf8'), { sourceUrl: file });
    return [];
  } catch (error) {
    const { message, stack = '', code } = error as NodeJS.ErrnoException;
    const location = stack.startsWith(file) ? stack.slice(0, stack.indexOf('\n')) : file;
    const isUntranslated = code === 'ERR_UNSUPPORTED_TYPESCRIPT_SYNTAX';
    const advice = isUntranslated ? '; write it in plain JavaScript, since Node only strips types' : '';
    return [`${location}: ${message.replace(/ in strip-only mode$/, '')}${advice}`];
  }
}

if (import.meta.main) process.stdout.write(JSON.stringify(process.argv.slice(2).flatMap(problemOf)));
