import { writeFileSync } from 'node:fs';
import path from 'node:path';

/** Writes the manifest of a job with one worker into `directory`, and returns its path. */
export function writeJob(directory: string, training: Readonly<Record<string, unknown>>): string {
  const spec = { workers: { replicas: 1 }, training };
  const file = path.join(directory, 'job.json');
  writeFileSync(
    file,
    JSON.stringify({ apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'job' }, spec }),
  );
  return file;
}

export const programOf = (name: 'layers' | 'datasets') => ({
  module: path.join(import.meta.dirname, `${name}-program.ts`),
});
