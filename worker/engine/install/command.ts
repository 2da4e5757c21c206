import { spawn } from 'node:child_process';
import { InstallError } from './install-error.ts';

/**
 * Runs a command to completion, with `env` added to this process's environment.
 * @throws {@link InstallError} with the tail of the output if the command fails.
 */
export function runCommand(
  command: string,
  args: readonly string[],
  env: Readonly<Record<string, string>> = {},
): Promise<void> {
  return new Promise((resolve, reject) => {
    const child = spawn(command, args, { stdio: ['ignore', 'pipe', 'pipe'], env: { ...process.env, ...env } });
    let printed = '';
    const keep = (chunk: Buffer) => {
      printed = (printed + chunk.toString()).slice(-4000);
    };
    child.stdout.on('data', keep);
    child.stderr.on('data', keep);
    child.once('error', (cause) =>
      reject(new InstallError([`${command} cannot be started: ${cause.message}.`], { cause })),
    );
    child.once('close', (code, signal) => {
      if (code === 0) resolve();
      else
        reject(new InstallError([`${command} exited with ${signal ?? code}:\n${printed.trim()}`], { retryable: true }));
    });
  });
}
