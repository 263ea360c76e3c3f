// Label selectors: as a query for the server, and matched here.

/** A LabelSelector as the `labelSelector` of a query. */
export function selector({ matchLabels = {}, matchExpressions = [] } = {}) {
  const words = { In: 'in', NotIn: 'notin' };
  return [
    ...Object.entries(matchLabels).map((pair) => pair.join('=')),
    ...matchExpressions.map(({ key, operator, values }) =>
      (operator in words ? `${key} ${words[operator]} (${values.join(',')})` : `${operator === 'Exists' ? '' : '!'}${key}`)),
  ].join(',');
}

/** Whether a Service selects a pod with these labels. A Service without a selector selects none. */
export function selects({ spec }, labels = {}) {
  const wanted = Object.entries(spec.selector ?? {});
  return wanted.length > 0 && wanted.every(([key, value]) => labels[key] === value);
}
