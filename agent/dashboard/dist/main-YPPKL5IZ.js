import{d as r,fa as o,oe as e,ub as m}from"/assets/chunk-SLTVI2LC.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
