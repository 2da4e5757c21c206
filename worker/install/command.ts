import { execFile } from 'node:child_process';
import { InstallError } from './install-error.ts';

/**
 * Runs a command to completion, with `env` added to this process's environment. Resolves to its trimmed output.
 * @throws {@link InstallError} with the tail of the output if the command fails.
 */
export function runCommand(command: string, args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<string> {
  return new Promise((resolve, reject) => {
    const options = { env: { ...process.env, ...env }, maxBuffer: Infinity };
    const child = execFile(command, args, options, (cause, stdout, stderr) => {
      if (cause === null) return resolve(stdout.trim());
      if (typeof cause.code === 'string')
        return reject(new InstallError([`${command} cannot be started: ${cause.message}.`], { cause }));
      const printed = (stdout + stderr).slice(-4000).trim();
      reject(
        new InstallError([`${command} exited with ${cause.signal ?? cause.code}:\n${printed}`], { retryable: true }),
      );
    });
    child.stdin?.end(); // pip would wait for a password
  });
}
