/**
 * With `--pause`, a training benchmark prints a line of JSON and waits for a line on stdin after building its model,
 * and again before it times steps. Its parent can thus prepare several benchmarks at once, and time one at a time.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';

/** The child's side. */
export async function pause(status: object): Promise<void> {
  console.log(JSON.stringify(status));
  await once(process.stdin.resume(), 'data');
  process.stdin.pause();
}

/** The parent's side. */
export interface PausedProcess {
  /** The next line of JSON. Rejects if the process exits first, and kills it at the timeout. */
  read: <T>(timeoutMs: number) => Promise<T>;
  resume: () => void;
  kill: () => Promise<void>;
}

/** @param label prefixes all other output, which goes to stderr */
export function startPaused(label: string, command: string, args: string[], env = process.env): PausedProcess {
  const child = spawn(command, [...args, '--pause'], { env });
  const log = (line: string) => console.error(`[${label}] ${line}`);
  const exited = once(child, 'exit').then(
    ([code, signal]) => `exited with ${code ?? signal}`,
    (error: Error) => error.message,
  );
  child.stdin.on('error', () => {}); // `read` reports the exit
  createInterface(child.stderr).on('line', log);
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const kill = async () => {
    child.kill('SIGKILL');
    await exited;
    // Inductor's workers outlive their parent for a while, and would keep the pipes open.
    for (const stream of [child.stdout, child.stderr]) stream.destroy();
  };
  const nextJson = async (): Promise<unknown> => {
    for (let line = await lines.next(); !line.done; line = await lines.next()) {
      if (line.value.startsWith('{"')) return JSON.parse(line.value);
      log(line.value);
    }
    throw new Error(await exited);
  };
  const read = async <T>(timeoutMs: number) => {
    const timeout = Promise.withResolvers<never>();
    const timer = setTimeout(() => timeout.reject(new Error('timed out')), Math.max(1, timeoutMs));
    try {
      return (await Promise.race([nextJson(), timeout.promise])) as T;
    } catch (error) {
      await kill();
      throw error;
    } finally {
      clearTimeout(timer);
    }
  };
  return { read, resume: () => void child.stdin.write('\n'), kill };
}
