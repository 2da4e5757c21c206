import { cases, fixture, programOf } from '../../../worker/models/hugging-face/testing/fine-tune.ts';

/** The program of the case that FIXTURE_CASE names. With HANGS_AT_STEP, it gets no data for that step. */
const given = cases[process.env['FIXTURE_CASE']!]!;
const { program } = await programOf({ ...given, model: fixture(given.model) });
const hangsAtStep = Number(process.env['HANGS_AT_STEP']);

export default {
  ...program,
  async *data(context) {
    let step = context.startStep;
    for (const batch of program.data(context) as Iterable<never>) {
      if (++step === hangsAtStep) await new Promise((resolve) => setTimeout(resolve, 3_600_000));
      yield batch;
    }
  },
} satisfies typeof program;
