import{Rd as e,d as r,da as o,fb as m}from"/assets/chunk-G767HZCL.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
