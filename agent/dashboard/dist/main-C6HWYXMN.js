import{Rd as e,d as r,da as o,fb as m}from"/assets/chunk-6YCBSQ3L.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
