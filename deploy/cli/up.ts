import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { startCluster } from '@hayate/local/cluster.ts';
import type { OfferedGpus } from '@hayate/worker/inspect/gpus.ts';
import { CommandError } from './command-error.ts';
import { displayPath } from './format.ts';
import { exampleManifest } from './manifest.ts';
import type { Terminal } from './output.ts';
import { fileLog, lockDirectory } from './run-directory.ts';

const graceMs = 1500;

/** Runs an empty local cluster until `signal` aborts. Deletes the logs of the previous cluster. */
export async function up(
  request: { directory: string; port: number },
  terminal: Terminal,
  signal: AbortSignal,
  { gpus }: OfferedGpus,
): Promise<number> {
  const locked = lockDirectory(request.directory, terminal.pid);
  try {
    for (const name of ['logs', 'pods']) rmSync(join(locked.path, name), { recursive: true, force: true });
    const log = fileLog(join(locked.path, 'cluster.log'));
    const cluster = await startCluster({ directory: locked.path, port: request.port, gpus, log, signal }).catch(
      (error: unknown) => {
        throw portProblem(error, request.port);
      },
    );
    const shown = (path: string) => displayPath(path, terminal.cwd);
    terminal.write(`${welcome(cluster.kubeconfigPath, shown(exampleManifest), shown(locked.path), request.port)}\n`);
    if (!signal.aborted) await once(signal, 'abort');
    terminal.write('stopping …\n');
    await cluster.close(graceMs);
    terminal.write('stopped; nothing is left running\n');
    return 130;
  } finally {
    locked.release();
  }
}

function portProblem(error: unknown, port: number): unknown {
  if ((error as NodeJS.ErrnoException).code !== 'EADDRINUSE') return error;
  return new CommandError('InUse', `port ${port} is in use by another program; choose another one with --port`, error);
}

function welcome(kubeconfigPath: string, example: string, directory: string, port: number): string {
  return `Hayate is up on 127.0.0.1:${port}, for this machine only. Press Ctrl-C to stop.

In another terminal:

  export KUBECONFIG=${kubeconfigPath}
  kubectl apply -f ${example}
  kubectl get tj -w
  kubectl describe tj mnist
  kubectl logs -f -l hayate.dev/job=mnist --prefix
  kubectl delete tj mnist

Logs, reports and checkpoints: ${directory}`;
}
