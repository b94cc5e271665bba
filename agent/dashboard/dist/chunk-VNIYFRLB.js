import{qb as r}from"/assets/chunk-FMO3XYYU.js";async function s(e,o,c,i){let{spec:t,meta:n}=(await r.control.getService({service:e})).service??{};t&&c(t);let{warnings:p}=await r.control.updateService({service:e,version:n?.version,spec:t},i);return[o,...p].join(`
`)}function f({task:e}){e&&e.forceUpdate++}export{s as a,f as b};
