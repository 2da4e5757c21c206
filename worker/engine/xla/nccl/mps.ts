import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';

/** NVIDIA's Multi-Process Service (MPS), which lets processes share a GPU. */
export interface Mps {
  environment: Readonly<Record<string, string>>;
  /** Call this after all clients have exited. */
  stop(): Promise<void>;
}

/**
 * Starts MPS, which ships with the NVIDIA driver. Without MPS, processes time-slice the GPU. A kernel that waits for
 * another process's gradients then wastes a time slice of several milliseconds. Reuses a running daemon if `env` sets
 * CUDA_MPS_PIPE_DIRECTORY. Returns undefined if MPS cannot be started.
 */
export async function startMps(env: NodeJS.ProcessEnv): Promise<Mps | undefined> {
  if (env['CUDA_MPS_PIPE_DIRECTORY'] !== undefined) return { environment: {}, stop: async () => {} };
  // MPS creates Unix sockets here, so the path must be short.
  const directory = await mkdtemp(path.join(tmpdir(), 'hayate-mps-'));
  const environment = { CUDA_MPS_PIPE_DIRECTORY: directory, CUDA_MPS_LOG_DIRECTORY: directory };
  // Remove CUDA_VISIBLE_DEVICES, because the daemon must see all GPUs. Each client selects its own GPU.
  const { CUDA_VISIBLE_DEVICES: _, ...others } = env;
  const control = async (args: readonly string[], input: string) => {
    const child = spawn(program, args, { env: { ...others, ...environment }, stdio: ['pipe', 'ignore', 'ignore'] });
    child.stdin.on('error', () => {}); // ignore EPIPE if the program exits early
    child.stdin.end(input);
    const [code] = await once(child, 'exit').catch(() => [undefined]);
    return code === 0;
  };
  const remove = () => rm(directory, { recursive: true, force: true });
  if (!(await control(['-d'], ''))) {
    await remove();
    return undefined;
  }
  return {
    environment,
    stop: async () => {
      await control([], 'quit\n');
      await remove();
    },
  };
}

export const noMpsWarning =
  "the ranks share a GPU without NVIDIA's MPS (nvidia-cuda-mps-control), so they are time-sliced and the all-reduce doubles the step time";

const program = 'nvidia-cuda-mps-control';
