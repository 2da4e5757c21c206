"""Computes reference metrics and gradients: python references.py > references.jsonl"""

import json

import numpy as np
import torch
import torch.nn.functional as F
from sklearn import metrics
from torchmetrics.functional.text import perplexity

SAMPLES, LENGTH = 6, 5
rng = np.random.default_rng(0)


def classification(actual, predicted, default):
    result = {"accuracy": metrics.accuracy_score(actual.ravel(), predicted.ravel())}
    names = [(default, "precision recall f1Score"), ("macro", "macroPrecision macroRecall macroF1Score")]
    for average, keys in names:
        scores = metrics.precision_recall_fscore_support(actual, predicted, average=average, zero_division=0)
        result.update(zip(keys.split(), scores))
    return result


def auc(actual, scores):
    """Macro average over the classes for which the AUC is defined."""
    defined = [metrics.roc_auc_score(y, s) for y, s in zip(actual.T, scores.T) if len(set(y)) == 2]
    return np.mean(defined) if defined else 0


def multiclass(logits, y):
    classes = logits.shape[1]
    actual, p = y[y != -100].numpy(), logits[y != -100].softmax(-1).detach().numpy()
    result = classification(actual, p.argmax(-1), "binary" if classes == 2 else "macro")
    result["auc"] = auc(np.eye(classes)[actual], p)
    result["perplexity"] = perplexity(logits.detach()[None], y[None], ignore_index=-100)
    if classes > 2:
        # Classes are reversed, because scikit-learn breaks ties in favor of the highest index.
        result["top2Accuracy"] = metrics.top_k_accuracy_score(classes - 1 - actual, p[:, ::-1], labels=range(classes))
    return "sparseSoftmaxCrossEntropy", F.cross_entropy(logits, y), result


def binary(logits, y):
    actual, scores = y.numpy(), logits.detach().numpy()
    result = classification(actual, scores > 0, "binary" if y.shape[1] == 1 else "micro")
    result["auc"] = auc(actual, scores)
    return "sigmoidCrossEntropy", F.binary_cross_entropy_with_logits(logits, y.double()), result


def regression(prediction, y):
    p = prediction.detach()
    result = {
        "mae": metrics.mean_absolute_error(y, p),
        "mse": metrics.mean_squared_error(y, p),
        "mape": 100 * metrics.mean_absolute_percentage_error(y, p),
        "msle": metrics.mean_squared_log_error(y, p),
        "poisson": F.poisson_nll_loss(p, y, log_input=False),
        "cosineProximity": -F.cosine_similarity(p, y).mean(),
    }
    return "huber", F.huber_loss(prediction, y), result


def case(name, task, x, y):
    """The model is a Keras masking layer, which hides rows of zeros, and a bias of 0."""
    x = x.round(2)
    valid = (x != 0).any(-1)
    bias = torch.zeros(x.shape[1], dtype=torch.double, requires_grad=True)
    loss_name, loss, result = task(torch.tensor(x[valid]) + bias, torch.tensor(y[valid]))
    loss.backward()
    expected = {key: round(float(value), 7) for key, value in {"loss": loss.item(), **result}.items()}
    data = {"shape": [SAMPLES, LENGTH, x.shape[1]], "x": x.ravel().tolist(), "y": y.ravel().tolist()}
    print(json.dumps({"name": name, "loss": loss_name, "metrics": expected, "gradient": bias.grad.tolist(), **data}))


def logits(units):
    return rng.normal(0, 2, (SAMPLES * LENGTH, units))


def labels(frequencies, *shape):
    return rng.choice(len(frequencies), (SAMPLES * LENGTH, *shape), p=frequencies)


def padded(x):
    return x * labels([0.3, 0.7], 1)


def ignored(y):
    return np.where(labels([0.4, 0.6]), y, -100)


case("imbalanced classes", multiclass, logits(4), labels([0.6, 0.2, 0.1, 0.1]))
case("two classes", multiclass, logits(2), labels([0.8, 0.2]))
case("ignored labels and a mask", multiclass, padded(logits(3)), ignored(labels([0.5, 0.3, 0.2])))
case("absent classes", multiclass, logits(4) - [0, 0, 0, 20], labels([0.7, 0.3]))
case("tied scores", multiclass, 0 * logits(4) + 1, labels([0.4, 0.3, 0.2, 0.1]))
case("a saturated softmax", multiclass, logits(2) + [20, 0], labels([0.7, 0.3]))
case("masked binary labels", binary, padded(logits(1)), labels([0.7, 0.3], 1))
case("tiny probabilities", binary, logits(1) - 12, labels([0.8, 0.2], 1))
case("no positives", binary, logits(1), labels([1], 1))
case("masked multi-label outputs", binary, padded(logits(3)), labels([0.8, 0.2], 3))
case("masked regression", regression, padded(abs(logits(2)) + 0.1), (abs(logits(2)) + 0.1).round(2))
