import assert from 'node:assert/strict';
import { type SuiteResult, suiteTable } from './suite-table.ts';

const result = (milliseconds: number, mebibytes: number, changes: Partial<SuiteResult> = {}): SuiteResult => ({
  model: 'gpt2',
  batch: 8,
  trainableParameters: 5,
  windowSeconds: milliseconds / 1000,
  predictedPeakBytes: null,
  allocatorPeakBytes: mebibytes * 2 ** 20,
  allocatorReservedBytes: null,
  ...changes,
});
const row = (...results: SuiteResult[]) => suiteTable(results).split('\n')[2]?.replaceAll(' ', '');

describe('suiteTable', () => {
  it("compares with the time of PyTorch's fastest mode and the memory of torch.compile", () => {
    const theirs = [
      result(40, 400, { mode: 'eager' }),
      result(25, 200, { mode: 'compile' }),
      result(20, 50, { mode: 'graphs' }),
    ];
    assert.equal(row(result(18, 100), ...theirs), '|gpt2,8|18.00|40.00|25.00|20.00|0.90|100|-|200|0.50|-|');
  });

  it('keeps a model for which one framework failed', () => {
    assert.equal(row(result(18, 100)), '|gpt2,8|18.00|-|-|-|-|100|-|-|-|-|');
  });

  it('warns if the models differ in size', () => {
    const table = suiteTable([result(1, 1), result(1, 1, { mode: 'eager', trainableParameters: 6 })]);
    assert.match(table, /gpt2, 8 is not comparable: 5 and 6 parameters$/);
  });
});
