import assert from 'node:assert/strict';
import { describeRefusal } from './report.ts';

describe('describeRefusal', () => {
  const remedies = [
    { advice: 'use LoRA', savedBytes: 300 },
    { advice: 'use QLoRA', savedBytes: 400, includes: 'use LoRA' },
    { advice: 'shorten the rows', savedBytes: 200 },
  ];
  const adviceFor = (budgetBytes: number) => {
    const smallest = { deviceBytes: 1000, residentBytes: 500 };
    const message = describeRefusal({ smallest, budgetBytes, capacityBytes: Infinity, isEstimate: true, remedies });
    return message.split('; ').at(-1);
  };

  it('counts a remedy only once if another one includes it', () => {
    assert.equal(adviceFor(700), 'raise memory.budget, or use LoRA, or use QLoRA');
    assert.equal(adviceFor(400), 'raise memory.budget, or use QLoRA and shorten the rows');
    assert.equal(adviceFor(300), 'raise memory.budget');
  });
});
