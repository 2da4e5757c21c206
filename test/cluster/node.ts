import { spawn } from 'node:child_process';
import { once } from 'node:events';
import path from 'node:path';
import { createInterface } from 'node:readline';

/** A single-node Kubernetes cluster. It is reachable only from within its network namespace. */
export interface TestNode {
  /** Host PID of the node's init process. */
  pid: number;
  /** The node's /var: its kubeconfig, and the logs of its components in `log`. */
  files: string;
  /** Stops the node and its pods, and removes its files. */
  stop(): Promise<void>;
}

/**
 * Starts a node and resolves once it can run pods. `binaries` is the output of `tools/build.sh`. A control plane has
 * no kubelet. The node stops when this process exits, even if it is killed.
 */
export async function startNode(binaries: string, kind: 'node' | 'controlPlane'): Promise<TestNode> {
  const script = path.join(import.meta.dirname, 'node/run.sh');
  // A separate process group lets the script clean up after Ctrl-C.
  const child = spawn(script, [binaries, kind], { stdio: ['pipe', 'pipe', 'inherit'], detached: true });
  const ended = once(child, 'exit');
  const lines = createInterface({ input: child.stdout });
  const [line] = (await Promise.race([once(lines, 'line'), ended.then(() => [])])) as string[];
  if (line === undefined) throw new Error('the node could not start');
  const [pid, files] = line.split(' ') as [string, string];
  return {
    pid: Number(pid),
    files,
    async stop() {
      child.stdin.end();
      await ended;
    },
  };
}
