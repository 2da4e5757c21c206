import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { BundleError } from './bundle-error.ts';

/** Runs a shell command with positional arguments and returns its stdout. Throws {@link BundleError} if it fails. */
export async function runShell(command: string, args: readonly string[]): Promise<string> {
  try {
    const { stdout } = await promisify(execFile)('sh', ['-c', command, 'sh', ...args], { maxBuffer: 64 << 20 });
    return stdout;
  } catch (cause) {
    const { code, signal, stderr = '' } = cause as { code?: string | number; signal?: string | null; stderr?: string };
    const stderrTail = stderr.slice(-2000).trim();
    throw new BundleError([`${command.split(' ')[0]} ended with ${signal ?? code}: ${stderrTail}`], { cause });
  }
}
