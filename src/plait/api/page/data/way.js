// An answer of `plait why` as paths to draw. A path is `{title, steps}`; a step is `{caption, name, detail}` with
// an `outcome`: "passed", "stopped" or "unreached". Steps at which security groups decide have their `judgement`.

export function waysOf(answer) {
  const { there, back, from_outside: entering } = answer;
  const service = answer.service ?? entering?.service;
  const sender = answer.from_container ?? answer.from;
  const source = sender ? end("from", sender, answer.from_address) : end("from outside", entering.client);
  const start = there ? passageSteps(source, there) : [source];
  if (entering) start.push(...enteringSteps(entering));
  if (service) return serviceWays(answer, start, service);

  const address = entering?.inside ?? answer.to_address ?? entering?.address;
  const container = answer.to_container ?? back?.out.container;
  const target = end("to", container ?? entering?.port ?? answer.to ?? back?.out.port ?? address, address);
  return thereAndBack(null, [...start, target], { back, passes: answer.passes });
}

const end = (caption, name, address) => ({ isEnd: true, caption, name, detail: address === name ? null : address });

/** The return path is drawn only if it drops the reply. */
function thereAndBack(title, steps, { back, passes }) {
  if (!back || back.passes) return [way(title, steps, passes)];
  const source = { ...steps.at(-1), caption: "from" };
  const returning = [...passageSteps(source, back), { ...steps[0], caption: "to" }];
  return [way(title, steps, true), way("The reply", returning, false)];
}

/** A path that fails at none of its steps fails at its end. */
function way(title, steps, passes) {
  const stop = passes ? Infinity : steps.findIndex((step, index) => step.stops || index === steps.length - 1);
  const outcome = (index) => (index < stop ? "passed" : index === stop ? "stopped" : "unreached");
  return { title, steps: steps.map((step, index) => ({ ...step, outcome: outcome(index) })) };
}

function passageSteps(source, passage) {
  // Of several next hops, the one that denies is drawn.
  const arrival = passage.in.find((each) => !each.allowed) ?? passage.in[0];
  return [
    { ...source, stops: !passage.sender_up },
    filterStep("out of", passage.out),
    ...routingSteps(passage),
    ...(arrival ? [filterStep("into", arrival)] : []),
  ];
}

function filterStep(side, judgement) {
  const { allowed, filtered, rule, group } = judgement;
  const port = judgement.container ?? judgement.port;
  const decider = rule ? `rule ${rule} of ${group}` : `default of ${group ?? "its groups"}`;
  const name = allowed ? "allowed" : "denied";
  return { caption: `${side} ${port}`, name, detail: filtered ? decider : "not filtered", stops: !allowed, judgement };
}

function* routingSteps({ router, route, outside, elsewhere, has_way: hasWay }) {
  if (router) yield { caption: "router", name: router, detail: hasWay ? route : "no route", stops: !hasWay };
  else yield { caption: "path", name: hasWay ? "direct" : "none", detail: hasWay && "same network", stops: !hasWay };
  if (elsewhere) yield { caption: "by EVPN", name: elsewhere.prefix, detail: elsewhere.vteps.join(", ") };
  if (outside) {
    yield {
      caption: "out to network",
      name: outside.network,
      detail: outside.as && `as ${outside.as}`,
      stops: outside.reason,
    };
  }
}

function* enteringSteps(entering) {
  yield {
    caption: `in from ${entering.network ?? "outside"}`,
    name: entering.address,
    detail: entering.leads_to,
    stops: !entering.has_way,
  };
  if (entering.in) yield filterStep("into", entering.in);
}

/** Return one path for each backend that may be chosen, failing ones first. */
function serviceWays(answer, start, service) {
  const chosen = service.backends.filter((backend) => backend.chosen).sort((one, other) => one.passes - other.passes);
  const detail = service.port && `${chosen.length} of ${service.backends.length} backends`;
  const front = { caption: "service", name: service.name, detail };
  if (!chosen.length) return [way(null, [...start, front], answer.passes)];
  return chosen.flatMap((backend) => {
    const onward = backend.there ? passageSteps(front, backend.there) : [front];
    if (backend.in) onward.push(filterStep("into", backend.in));
    const steps = [...start, ...onward, end("to", backend.port, backend.address)];
    return thereAndBack(`To backend ${backend.port}`, steps, backend);
  });
}
