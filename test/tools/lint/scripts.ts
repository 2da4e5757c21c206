/** Lints Python files with ruff, and shell scripts with shellcheck. It skips the files in older-scripts.txt. */
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { cacheRoot } from '../../../worker/install/cache.ts';

const ruffVersion = '0.17.8';

const older = new Set(readFileSync(new URL('older-scripts.txt', import.meta.url), 'utf8').split('\n'));
const listed = execFileSync('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], {
  encoding: 'utf8',
});
const files = listed.split('\0').filter((file) => existsSync(file) && !older.has(file));
const hasShebang = (file: string) => path.extname(file) === '' && /^#!.*\b(ba)?sh\b/.test(readFileSync(file, 'latin1'));

function installRuff(): string {
  const directory = path.join(cacheRoot(process.env), `../ruff-${ruffVersion}`);
  const ruff = path.join(directory, 'bin/ruff');
  const install = ['-m', 'pip', 'install', '--quiet', '--target', directory, `ruff==${ruffVersion}`];
  if (!existsSync(ruff)) execFileSync('python3', install, { stdio: 'inherit' });
  return ruff;
}

function lint(command: () => string, options: readonly string[], scripts: readonly string[]): void {
  if (scripts.length === 0) return;
  const { status, error } = spawnSync(command(), [...options, ...scripts], { stdio: 'inherit' });
  if (error !== undefined) console.error(`${error.message}; install that program`);
  if (status !== 0) process.exitCode = 1;
}

const pythonFiles = files.filter((file) => file.endsWith('.py'));
const shellFiles = files.filter((file) => file.endsWith('.sh') || hasShebang(file));
lint(installRuff, ['check', '--isolated', '--no-cache', '--line-length=120', '--select=B,E,F,W'], pythonFiles);
lint(() => 'shellcheck', [], shellFiles);
