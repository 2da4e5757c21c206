import { programMount } from '@hayate/crds/program.ts';

type Variables = Readonly<Record<string, string | undefined>>;

/**
 * Base directory for a relative module path: the mounted ConfigMap if there is one, otherwise the working directory.
 */
export function programDirectory(environment: Variables, workingDirectory: string): string {
  return environment[programMount.variable] ?? workingDirectory;
}
