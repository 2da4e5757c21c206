import type { Opened } from '../../../worker/rank/compute/serve.ts';

/** The same training without validation. */
export function withoutEvaluation({ program: loaded, engine }: Opened): Opened {
  const { validation: _, ...program } = loaded;
  return { program, engine };
}
