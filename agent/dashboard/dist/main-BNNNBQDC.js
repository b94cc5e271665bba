import{d as r,fa as o,oe as e,ub as m}from"/assets/chunk-FMO3XYYU.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
