import { programMount } from '@hayate/crds/program.ts';

type Variables = Readonly<Record<string, string | undefined>>;

/** The directory that a relative module path starts from: the mounted ConfigMap, or else the working directory. */
export function programDirectory(environment: Variables, workingDirectory: string): string {
  return environment[programMount.variable] ?? workingDirectory;
}
