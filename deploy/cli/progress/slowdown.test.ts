import assert from 'node:assert/strict';
import { slowdownOf, slowdownText } from './slowdown.ts';

const communication = { bytesByCollective: {}, bucketsByCollective: {}, exposedSeconds: 1, reasons: [] };
const trained = { steps: 100, seconds: 12, dataSeconds: 0 };
/** Ranks whose steps took 120 ms. */
const ranksOf = (causes: Record<string, number> | undefined, ...shortest: number[]) =>
  shortest.map((shortestStepSeconds) => ({
    trained,
    communication: {
      ...communication,
      limits: { shortestStepSeconds, predictedStepSeconds: 0.1, ...(causes && { causes }) },
    },
  }));

describe('slowdownOf', () => {
  it('is that of the rank that computes longest', () => {
    assert.equal(slowdownOf(ranksOf(undefined, 0.08, 0.1))?.ratio.toFixed(2), '1.20');
  });

  it('names the largest cause where steps were recorded', () => {
    const recorded = slowdownOf(ranksOf({ copies: 0.001, straggler: 0.018, adding: 0.001 }, 0.1));
    const others = slowdownOf(ranksOf(undefined, 0.1));
    assert.ok(recorded && others);
    assert.equal(
      slowdownText(recorded),
      'steps took 1.20 times the shortest possible; the main reason: another rank was late',
    );
    assert.equal(slowdownText(others), 'steps took 1.20 times the shortest possible');
    assert.match(slowdownText({ ratio: 1, cause: undefined }), /^no order of the exchange/);
  });

  it('is unknown unless all ranks have said what they computed', () => {
    assert.equal(slowdownOf([...ranksOf(undefined, 0.1), { trained, communication }]), undefined);
    assert.equal(slowdownOf([]), undefined);
  });
});
