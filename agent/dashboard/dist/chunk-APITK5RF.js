import{Ca as i,Td as n,fd as r,ub as o}from"/assets/chunk-FMO3XYYU.js";function m(e,{warnings:t}){return t.length===0?e:o(n,{title:e,children:o(r,{tone:"warning",messages:t.map(i)})})}function u(e,{warnings:t}){return[e,...t.map(i)].join(`
`)}export{m as a,u as b};
