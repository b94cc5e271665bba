import{ha as i}from"/assets/chunk-TP5UBG2G.js";async function a(e,t,c){let{spec:r,meta:o}=(await i.control.getService({service:e})).service??{};r&&c(r);let{warnings:n}=await i.control.updateService({service:e,version:o?.version,spec:r});return[t,...n].join(`
`)}function s({task:e}){e&&e.forceUpdate++}export{a,s as b};
