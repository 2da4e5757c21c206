import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import path from 'node:path';
import { text } from 'node:stream/consumers';

/** A failure that the user can fix. It is printed without a stack. */
export class ReleaseError extends Error {
  override readonly name = 'ReleaseError';
}

export interface Tools {
  containerTool: string;
  helm: string;
}

/** Finds a container tool and Helm, or uses $CONTAINER_TOOL and $HELM. @throws ReleaseError if a tool is missing */
export function findTools(env: NodeJS.ProcessEnv): Tools {
  const works = (tool: string) => spawnSync(tool, ['version'], { env }).status === 0;
  const candidates = env['CONTAINER_TOOL'] ? [env['CONTAINER_TOOL']] : ['docker', 'podman', 'buildah'];
  const hasBuildx = (tool: string) => spawnSync(tool, ['buildx', 'version'], { env }).status === 0;
  const containerTool = candidates.find((tool) => works(tool) && (path.basename(tool) !== 'docker' || hasBuildx(tool)));
  const helm = env['HELM'] || 'helm';
  const problems = [
    ...(containerTool
      ? []
      : [
          `no container tool works (tried ${candidates.join(', ')}); install one, or start its daemon. Docker needs its Buildx plugin`,
        ]),
    ...(works(helm) ? [] : [`${helm} was not found; install Helm: https://helm.sh/docs/intro/install`]),
  ];
  if (containerTool === undefined || problems.length > 0) throw new ReleaseError(problems.join('\n'));
  return { containerTool, helm };
}

/** Runs a command without showing its output, and without throwing if it fails. */
export function query([program = '', ...args]: readonly string[]): { isOk: boolean; stdout: string; stderr: string } {
  const { status, stdout, stderr } = spawnSync(program, args, { encoding: 'utf8', maxBuffer: 2 ** 26 });
  return { isOk: status === 0, stdout, stderr };
}

/**
 * Runs a command, and shows its output in the terminal.
 * @returns the command's stdout if `captures` is true, and otherwise an empty string
 * @throws ReleaseError with the message `failure` if the command fails
 */
export async function run(
  [program = '', ...args]: readonly string[],
  failure: string,
  captures = false,
): Promise<string> {
  const child = spawn(program, args, { stdio: ['ignore', captures ? 'pipe' : 'inherit', 'inherit'] });
  const [[code], output] = await Promise.all([once(child, 'close'), child.stdout ? text(child.stdout) : '']);
  if (code !== 0) throw new ReleaseError(failure);
  return output;
}
