import { spawn, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, globSync, mkdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import path from 'node:path';
import { withLock } from '@hayate/worker/install/lock.ts';

const tools = path.join(import.meta.dirname, 'tools');

/**
 * Returns the directory with the node binaries. They are built once and cached by a hash of their sources and the Go
 * version. If `signal` aborts the build, the next one reuses Go's build cache.
 */
export async function nodeBinaries(cache: string, signal: AbortSignal, log: (line: string) => void): Promise<string> {
  const hash = createHash('sha256').update(spawnSync('go', ['env', 'GOVERSION', 'GOARCH'], { cwd: tools }).stdout);
  for (const file of globSync('**/*.*', { cwd: tools }).sort()) hash.update(readFileSync(path.join(tools, file)));
  const directory = path.join(cache, hash.digest('hex').slice(0, 16));
  const build = async () => {
    if (existsSync(directory)) return;
    log('Building Kubernetes, etcd, CoreDNS, Helm and Kueue, once: 10 to 20 minutes on two cores.');
    const partial = `${directory}.partial`;
    rmSync(partial, { recursive: true, force: true });
    mkdirSync(partial, { recursive: true });
    const child = spawn(path.join(tools, 'build.sh'), [partial], { stdio: ['ignore', 'inherit', 'inherit'], signal });
    const [code] = (await once(child, 'exit')) as [number | null];
    if (code !== 0) throw new Error('The node binaries could not be built; see the output above.');
    renameSync(partial, directory);
  };
  await withLock(`cluster-${path.basename(directory)}`, build, () => log('Waiting for another process to build them.'));
  return directory;
}
