import type { ProgramAndEngine } from '../../../worker/rank/compute/serve.ts';

export function withoutValidation({ program: loaded, engine }: ProgramAndEngine): ProgramAndEngine {
  const { validation: _, ...program } = loaded;
  return { program, engine };
}
