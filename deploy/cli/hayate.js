#!/usr/bin/env node
// This file is plain JavaScript, so that any Node version can run it. main.ts needs Node 24. If the current Node is
// older, this file runs main.ts with the copy of Node 24 that npm installs as an optional dependency.
import { spawn } from 'node:child_process';
import { readFileSync, readlinkSync } from 'node:fs';
import nodeModule, { createRequire } from 'node:module';
import { constants } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const main = fileURLToPath(new URL('main.ts', import.meta.url));

// The PIDs of the processes that launched this command, such as npm. If one exits, launcher.ts ends the command.
const launchers = launchersOf(process.pid);

// Node's compile cache halves the time that this process and its workers need to load their modules.
const cacheHome = process.env.XDG_CACHE_HOME || (process.env.HOME ? join(process.env.HOME, '.cache') : '/var/cache');
process.env.NODE_COMPILE_CACHE ??= join(cacheHome, 'hayate', 'modules');

// Node refuses to run TypeScript in node_modules, and only the `prepare` script turns a Git dependency into JavaScript.
if (/node_modules.*\.ts$/.test(main)) {
  console.error(
    'hayate: npm has installed the sources without building them; uninstall hayate, and install it again with ' +
      '--ignore-scripts=false, or install the file that npm run pack builds in a clone',
  );
  process.exitCode = 1;
} else if (Number(process.versions.node.split('.')[0]) >= 24) {
  process.env.HAYATE_LAUNCHERS = launchers.join(' ');
  nodeModule.enableCompileCache();
  await import(main);
} else {
  const node = installedNode();
  if (node === undefined) {
    console.error(
      `hayate: Node 24 is missing (this is ${process.version} on ${process.platform}-${process.arch}); ` +
        'run npm install without --omit=optional, or install Node 24',
    );
    process.exitCode = 1;
  } else {
    const env = { ...process.env, HAYATE_LAUNCHERS: [process.pid, ...launchers].join(' ') };
    const child = spawn(node, [main, ...process.argv.slice(2)], { stdio: 'inherit', env });
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => child.kill(signal));
    child.on('error', (error) => {
      console.error(`hayate: ${node} could not be started: ${error.message}; run npm install again`);
      process.exitCode = 1;
    });
    child.on('exit', (code, signal) => {
      process.exitCode = code ?? 128 + constants.signals[signal];
    });
  }
}

function installedNode() {
  try {
    const target = `${process.platform}-${process.arch}`;
    const name = target === 'darwin-arm64' ? `node-bin-${target}` : `node-${target}`;
    return join(dirname(createRequire(import.meta.url).resolve(`${name}/package.json`)), 'bin', 'node');
  } catch {
    return undefined;
  }
}

/**
 * Returns the PIDs of the shells and the package manager (npm, yarn or pnpm) that started this process, nearest first.
 * Returns no PIDs if /proc is missing or the process is detached. A process counts as detached if it has a new process
 * group (setsid, an interactive shell) or reads stdin from /dev/null (`&` in a script).
 */
function launchersOf(pid) {
  const found = [];
  let last = 0;
  try {
    const { group, parent } = processOf(pid);
    if (readsNothing(pid) && !readsNothing(parent)) return [];
    for (let next = processOf(parent); next.group === group; next = processOf(next.parent)) {
      found.push(next.pid);
      if (next.isPackageManager) last = found.length;
      else if (!next.isShell) break;
    }
  } catch {
    // The loop went past PID 1, or there is no /proc.
  }
  return found.slice(0, last);
}

function processOf(pid) {
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
  const [, parent, group] = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  // npm sets its process title to `npm exec hayate …`. yarn and pnpm appear as `node /usr/bin/yarn …`.
  const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0').slice(0, 2);
  const isPackageManager = words.some((word) =>
    /^(npm|pnpm|yarn)( |$)|\/(npm|npx|pnpm|yarn)(-cli)?(\.c?js)?$/.test(word),
  );
  return { pid, parent: Number(parent), group, isPackageManager, isShell: /^\S*sh$/.test(words[0]) };
}

function readsNothing(pid) {
  return readlinkSync(`/proc/${pid}/fd/0`) === '/dev/null';
}
