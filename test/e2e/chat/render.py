"""Renders chats with Jinja2 and the settings of transformers, for templates.test.ts.

Reads a list of {"source", "requests"} as JSON, in which a request is the JSON text of the variables. Prints, for each
template, a list with the text of each request, or null if the template raises an error.
"""

import datetime
import json
import re
import sys
import warnings

import jinja2.ext
import jinja2.sandbox

warnings.simplefilter("ignore", SyntaxWarning)


def fail(message):
    raise ValueError(message)


def render(template, request):
    try:
        return template.render(json.loads(request))
    except Exception:
        return None


environment = jinja2.sandbox.ImmutableSandboxedEnvironment(
    trim_blocks=True, lstrip_blocks=True, extensions=[jinja2.ext.loopcontrols]
)
environment.filters["tojson"] = lambda value, ensure_ascii=False, **more: json.dumps(value, ensure_ascii=ensure_ascii, **more)
environment.globals.update(raise_exception=fail, strftime_now=datetime.datetime(2024, 7, 26).strftime)
environment.globals["generated"] = lambda caller: caller(None)


def render_all(source, requests):
    # A call block, as which transformers implements the tag, has its own scope.
    source = re.sub(r"(\{%-?\s*)generation", r"\1call(_) generated()", source)
    source = re.sub(r"(\{%-?\s*)endgeneration", r"\1endcall", source)
    try:
        compiled = environment.from_string(source)
    except jinja2.TemplateSyntaxError:
        return [None] * len(requests)
    return [render(compiled, request) for request in requests]


json.dump([render_all(**each) for each in json.load(sys.stdin)], sys.stdout)
